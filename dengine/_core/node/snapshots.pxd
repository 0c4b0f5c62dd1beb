# When a snapshot is taken, offered to a follower or installed, and how much of the log goes behind
# it. What the files hold is decided by the room snapshot.
from libc.stdint cimport uint32_t, uint64_t

from dengine._core.base.interfaces cimport Job, Work
from dengine._core.node.core cimport Core
from dengine._core.node.membership cimport Membership


cdef class Snapshots:
    cdef Core core
    cdef Membership membership
    cdef uint64_t keep_bytes                # of the log that is in snapshots, for peers that lag
    cdef uint64_t unreadable                # the last entry of the log that came back damaged
    cdef uint64_t renew_us                  # no snapshot is renewed before
    cdef uint64_t relieve_us                # likewise, for a follower whose disk is full
    # called with a Work: a thread is to step it, then to call snapshot_ended with it; or None.
    # After the turn that began it: to start a thread waits for it, and lets others run meanwhile.
    cdef public object on_snapshot
    cdef list begun                         # Works that on_snapshot has not been called with

    cdef uint64_t next_snapshot(self) noexcept      # bytes that one of now has at most
    cdef uint64_t segment_size(self) noexcept       # bytes, of the largest that is due here
    # Is a snapshot due because the disk is filling up? Asks the file system.
    cdef bint needs_room(self, uint64_t now_us) except -1
    cdef bint frees_room(self, uint64_t next) except -1
    cdef int begin_snapshot(self) except -1
    cdef int compact(self, uint64_t now_us) except -1
    cdef int pass_over(self, uint64_t to) except -1
    cdef int relieve(self, uint64_t now_us) except -1
    cdef int renew(self, uint64_t now_us) except -1
    cdef int ask_for_newer(self) except -1
    cdef bint fetches(self, int slot, uint64_t now_us) noexcept
    cdef int offer_snapshot(self, int slot) except -1
    cdef int fetch_piece(self) except -1
    cdef int serve_pieces(self, uint64_t now_us) except -1
    cdef int send_piece(self, const Job *job) except -1
    cdef int give_piece(self, int slot, uint64_t number, uint64_t index, uint32_t header_crc,
                        uint64_t offset, const char *bytes, size_t n) except -1
    cdef int begin_load(self) except -1
    cdef int start_works(self) except -1
    cdef int install(self, uint64_t now_us) except -1

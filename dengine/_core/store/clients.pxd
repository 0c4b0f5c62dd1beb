# The sessions of processes that are attached to a node. This is replicated state.
#
# A session has a random ID and one write in flight at a time, and keeps the result of its latest
# write. When its node is killed, a process sends that write again to the node's successor, and the
# stored result makes the retry a no-op.
#
# The first write of a session creates it, and the least recently used sessions expire when there
# are too many. A retry names a log index that its first attempt must have followed. If its session
# is unknown, it is applied only if every expired session was last used before that index.
cimport cython
from libc.stdint cimport uint64_t

from dengine._core.base.interfaces cimport Outcome
from dengine._core.store.command cimport Command

cdef enum:
    MAX_SESSIONS = 16384        # beyond this, the older half expires
    MAX_KEPT_BYTES = 8 << 20    # of transaction results; the newest are kept whatever their size


@cython.final
@cython.no_gc
cdef class ClientSession:
    cdef uint64_t sequence      # of the latest write
    cdef uint64_t index         # of that write's log entry
    cdef Outcome outcome
    cdef bytes results          # of a transaction's operations, as MessagePack; None: not kept


@cython.final
cdef class ClientSessions:
    cdef dict by_id
    cdef uint64_t horizon       # the highest `index` of an expired session
    cdef size_t kept_bytes      # total size of the `results`

    # Return the session if the write is to be applied; call `record` afterwards. Otherwise return
    # None, with the earlier outcome or UNKNOWN in `out`, and the earlier results appended to
    # `results`, if they were kept.
    cdef ClientSession admit(self, const Command *c, Outcome *out, list results)
    cdef int record(self, ClientSession session, const Command *c, uint64_t index,
                    const Outcome *outcome, list results) except -1
    cdef size_t encoded_size(self) noexcept         # an upper bound
    # Encode for a snapshot, as the MessagePack array [horizon, [[ID, sequence, index, status,
    # revision, number, results], ...]], or as nothing if there never was a session.
    cdef bytes encode(self)

    # private
    cdef list oldest_first(self)
    cdef int expire_older_half(self) except -1
    cdef int drop_old_results(self) except -1
    cdef void drop_results(self, ClientSession session) noexcept


# Rebuild the sessions from the pieces in a snapshot. Raises FormatError.
cdef ClientSessions clients_from(list pieces)

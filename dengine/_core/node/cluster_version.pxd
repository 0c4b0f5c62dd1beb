# When the cluster may use what only newer versions know. See LEVEL in store/command.pxd.
#
# An older version cannot read a log with a command of a higher level. So the leader puts an
# ENTRY_SWITCH before the first such command, once every member has announced that level in its
# handshake. No node proposes such a command before it has applied the switch. The level rises no
# further than the waiting command needs, so that a rollback stays possible for as long as it can.
#
# levels decides when the switch is proposed, and which members prevent it. Which writes wait for
# it, and what they are told, is decided by requests.
from libc.stdint cimport uint8_t, uint64_t

from dengine._core.node.core cimport Core
from dengine._core.raft.wire cimport Frame

cdef enum Lack:                 # why a member keeps the level down
    AWAY = 1                    # it is not connected
    OLDER = 2                   # its version does not know the level


cdef class Levels:
    cdef Core core
    cdef uint8_t first                      # the level at which this node forms a cluster
    cdef uint64_t proposed_term             # in which this leader last appended a switch; 0
    cdef uint8_t proposed                   # the level of that switch
    cdef uint64_t ask_us                    # a follower does not ask the leader before

    # Writes wait for `level`. Returns WAITING, or the Status that refuses them; with NOT_UPGRADED
    # `core.lacking` names the members. `leader`: its slot; -1: none is connected, or this node
    # leads.
    cdef int look(self, uint8_t level, int leader, uint64_t now_us) except -1
    # Called while a leader forms the cluster. Appends a switch if all members know `first`, and
    # returns the number of entries.
    cdef int form(self) except -1
    # (id, Lack) of each member that prevents `level`, as this node sees it.
    cdef list missing(self, uint8_t level)
    # A follower has such writes. It gets a response only if members are missing: it learns of the
    # switch from its log.
    cdef int asked(self, int slot, const Frame *f, uint64_t now_us) except -1
    # The leader's response, for `core.lacking`. None, or what is wrong with it.
    cdef object answered(self, const Frame *f)

    # private
    cdef int lead(self, uint8_t level, uint64_t now_us) except -1
    cdef int append_switch(self, uint8_t level) except -1

cdef enum:
    WAITING = 255               # no Status

cdef str lack_of(uint8_t why)

cdef inline uint8_t level_in(const Frame *f) noexcept:
    """Returns the level that a RISE or HELD frame is about. Version 0.2 sends 0 for level 2."""
    return max(f.flags, <uint8_t>2)

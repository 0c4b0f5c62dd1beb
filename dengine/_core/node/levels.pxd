# May the cluster use what only newer versions know? What that is, see LEVEL in store/command.pxd.
#
# A log that has an operation of level 2 cannot be read by version 0.1. So the leader puts
# an ENTRY_SWITCH before the first one, once every member has said on its connection that it knows
# that level; and no node proposes such an operation before it has applied the switch.
#
# levels decides when the switch is proposed, and who keeps the leader from it. Which operations
# wait for it, and who is told what, is decided by requests.
from libc.stdint cimport uint8_t, uint64_t

from dengine._core.node.core cimport Core
from dengine._core.raft.wire cimport Frame

cdef enum Lack:                 # why a member keeps the level down
    AWAY = 1                    # it is not connected
    OLDER = 2                   # its version does not know the next level


cdef class Levels:
    cdef Core core
    cdef uint64_t proposed_term             # the leader's, whose log has the switch; 0
    cdef uint64_t ask_us                    # a follower does not ask the leader before

    # There are operations that need a higher level. OK: it is there. WAITING: not yet. Else why
    # they are refused, a Status; NOT_UPGRADED: `core.lacking` says who is missing. `leader`: the
    # slot of the one to ask, -1: none is connected, or this node leads.
    cdef int look(self, int leader, uint64_t now_us) except -1
    # (id, Lack) of each member that is missing, as this node sees it.
    cdef list missing(self)
    # A follower has such operations. Only who is missing is answered: it hears of the switch by its
    # log.
    cdef int asked(self, int slot, uint64_t now_us) except -1
    # The leader's answer, for `core.lacking`. None, or what is wrong with it.
    cdef object answered(self, const Frame *f)

    # private
    cdef int lead(self, uint64_t now_us) except -1

cdef enum:
    WAITING = 255               # no Status

cdef str lack_of(uint8_t why)

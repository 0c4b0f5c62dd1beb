# Raises the cluster version, which gates new features. See store/versions.pxd.
#
# An older release cannot read a log that contains a command of a higher cluster version. The leader
# therefore appends an ENTRY_SWITCH before the first such command, once every member has announced
# support in its handshake. No node proposes such a command until it has applied the switch. The
# version is only raised as far as the waiting command needs, which keeps a rollback possible for as
# long as possible.
#
# This module decides when to propose the switch and which members block it. requests.pyx holds
# back or refuses the affected writes.
from libc.stdint cimport uint8_t, uint64_t

from dengine._core.node.core cimport Core
from dengine._core.raft.wire cimport Frame
from dengine._core.store.versions cimport EXTENDED_OPS_VERSION

cdef enum Blocker:              # why a member blocks a higher cluster version
    DISCONNECTED = 1
    OLDER = 2                   # it runs a release that does not support the version


cdef class ClusterVersion:
    cdef Core core
    cdef uint8_t first                      # version to use when this node bootstraps a cluster
    cdef uint64_t proposed_term             # term in which this leader last appended a switch, or 0
    cdef uint8_t proposed                   # the version in that switch
    cdef uint64_t retry_us                  # earliest time for a follower's next request

    # Try to raise the version for writes that need `version`. Return WAITING, or the Status that
    # refuses them. With NOT_UPGRADED, `core.upgrade_error` names the blocking members. `leader` is
    # the leader's slot, or -1 if no leader is connected or this node is the leader.
    cdef int request(self, uint8_t version, int leader, uint64_t now_us) except -1
    # Called by the leader during bootstrap. Append a switch if all members support `first`, and
    # return the number of entries appended.
    cdef int form(self) except -1
    # Return (id, Blocker) for each member that blocks `version`, as seen from this node.
    cdef list blockers(self, uint8_t version)
    # Handle a follower's RISE frame. It only gets a response on refusal; otherwise it learns of the
    # switch from its log.
    cdef int on_request(self, int slot, const Frame *f, uint64_t now_us) except -1
    # Handle the leader's HELD frame and set `core.upgrade_error`. Return None or a protocol error.
    cdef object on_refusal(self, const Frame *f)

    # private
    cdef int propose(self, uint8_t version, uint64_t now_us) except -1
    cdef int append_switch(self, uint8_t version) except -1

cdef enum:
    WAITING = 255               # distinct from every Status

cdef str describe_blocker(uint8_t why)

cdef inline uint8_t version_in(const Frame *f) noexcept:
    """Return the cluster version in a RISE or HELD frame. Release 0.2 sends 0 for version 2."""
    return max(f.flags, <uint8_t>EXTENDED_OPS_VERSION)

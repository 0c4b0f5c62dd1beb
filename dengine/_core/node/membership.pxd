# Tracks the active configuration and the slot of each peer, and drives membership changes to
# completion on the leader.
#
# A configuration takes effect when it is appended. If its entry is truncated, the previous one
# takes effect again. See raft/members.pxd for the format and raft/quorum.pxd for quorums.
#
# A removed member stays connected until the removal is committed, since a leader that removes
# itself still needs acknowledgements. It is then told by BYE or in a later handshake, as a learner
# would not find out from the log. That message names the configuration, so that a lagging peer
# cannot dismiss a node that was added again.
#
# A learner is bound only to a directory that is empty or knows the leader (KNOWN in NAMED). Any
# other may belong to another cluster.
from libc.stdint cimport uint32_t, uint64_t

from dengine._core.base.interfaces cimport MAX_MEMBERS
from dengine._core.node.core cimport Core
from dengine._core.raft.members cimport ConfigEntry, Members


cdef class Membership:
    cdef Core core
    cdef uint32_t min_timeout_ms
    cdef bytes address                      # this node's address from its settings, or None
    # The latest ConfigEntry objects in the log, ascending. The last one is active.
    cdef list configs
    cdef uint64_t own_config                # index of the latest that includes this node; 0: none
    cdef bint in_progress                   # a change has further steps for the leader to take
    cdef bint has_non_members               # a non-member peer occupies a slot
    # Catch-up rounds of learners awaiting promotion (dissertation 4.2.1), by slot.
    cdef uint64_t catch_up_term             # the term in which the rounds are valid
    cdef uint64_t catch_up_to[MAX_MEMBERS]  # index at which the current round ends
    cdef uint64_t catch_up_us[MAX_MEMBERS]  # when it began
    cdef public object on_members           # called when the members change, or None

    # Activate a configuration from the log or from a snapshot.
    cdef int adopt(self, ConfigEntry config) except -1
    cdef ConfigEntry newest(self)           # the latest known configuration
    cdef int cut_configs(self, uint64_t to) except -1           # the log was truncated to `to`
    # Return whether this directory is in one of this node's configurations. Cluster ids and node
    # ids cannot tell: all clusters with the same name and initial members share them.
    cdef bint knows(self, uint64_t incarnation) except -1
    # Return whether the peer has the incarnation that a configuration gave its slot. Only such a
    # peer is sent Raft's requests, is served by a leader, and has its responses counted.
    cdef bint counts(self, int slot) noexcept
    # Return whether to process the peer's requests. It may be in a configuration not yet seen here.
    cdef bint accepts_from(self, int slot) noexcept
    # Return whether the slot is that of a learner which has no directory yet, and has a connection.
    cdef bint awaits_binding(self, int slot) noexcept
    # Return whether the peer's directory is empty or holds this cluster's data.
    cdef bint may_bind(self, int slot) noexcept
    # Send `own_config` to the peer if it is connected, and whether this node knows it.
    cdef int send_named(self, int slot) except -1
    # Forget the peer's connection without closing it.
    cdef int unlink(self, int slot) except -1
    cdef int unlink_bulk(self, int slot) except -1
    cdef int disconnect(self, int slot) except -1       # forget and close both connections
    # Allocate a slot for a non-member that reports a newer configuration. Return -1 if refused.
    cdef int admit(self, uint64_t node, uint64_t config) except? -1
    cdef int announce_links(self, uint64_t now_us) except -1
    # Return whether this node is a leader that may append the next configuration.
    cdef bint may_change(self) noexcept
    cdef int change(self, Members *next) except -1
    cdef int advance_change(self, uint64_t now_us) except -1
    cdef int notify_removed(self, uint64_t now_us) except -1

    # private
    cdef int free_slots(self, const Members *next) except -1
    cdef int on_members_changed(self, uint64_t changed, uint64_t index) except -1
    cdef bint has_caught_up(self, int slot, uint64_t now_us) noexcept

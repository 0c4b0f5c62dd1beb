"""Tracks the active configuration and drives membership changes. See membership.pxd.

D is Ongaro's dissertation, chapter 4.
"""
cimport cython
from libc.stdint cimport int64_t
from libc.string cimport memset

from dengine._core.base.interfaces cimport Link
from dengine._core.base.invariant cimport invariant
from dengine._core.disk.record cimport ENTRY_CONFIG
from dengine._core.node.core cimport Contact
from dengine._core.raft.members cimport (LEARNER, OTHER_SELF, PROMOTING, VOTER, allocate_slot,
                                         assign_slots, encode_members, fill_member, index_of,
                                         is_changing, is_joint, is_sole_voter, leave_joint,
                                         local_id, make_voter, members_decode, slot_in)
from dengine._core.raft.messages cimport LEADER
from dengine._core.raft.quorum cimport Config, config_from
from dengine._core.raft.wire cimport FRAME_BYE, FRAME_NAMED, KNOWN, REMOVED, Outbox

from dengine.errors import ConfigError, InvariantError

cdef enum:
    CONFIG_BYTES = 8192         # upper bound on the size of a configuration entry


cdef bint same_voters(const Members *a, const Members *b) noexcept:
    """Return whether both configurations have the same voters. Used in an assertion."""
    cdef int i
    for i in range(MAX_MEMBERS):
        if ((i < a.count and a.flags[i] & VOTER != 0) != (i < b.count and b.flags[i] & VOTER != 0)):
            return False
    return True


cdef bint has_incarnation(const Members *m, uint64_t incarnation) noexcept:
    return incarnation != 0 and index_of(m.incarnation, m.count, incarnation) >= 0


@cython.final
cdef class Membership:
    def __cinit__(self, Core core not None):
        self.core = core
        self.configs = []

    cdef bint knows(self, uint64_t incarnation) except -1:
        cdef ConfigEntry config
        cdef Members m
        for config in self.configs:
            if (members_decode(config.payload, len(config.payload), &m) == 0
                    and has_incarnation(&m, incarnation)):
                return True
        # During the bootstrap, the members have incarnations before any configuration is in the
        # log.
        return has_incarnation(&self.core.members, incarnation)

    cdef bint counts(self, int slot) noexcept:
        cdef Core core = self.core
        return (core.raft.config.count != 0
                and core.members.incarnation[slot] == core.contacts[slot].incarnation)

    cdef bint accepts_from(self, int slot) noexcept:
        cdef Core core = self.core
        return (self.counts(slot) or core.raft.config_index == 0
                or core.contacts[slot].config > core.raft.config_index
                # the latest configuration may still be truncated
                or (core.contacts[slot].config and core.raft.config_index > core.raft.commit))

    # ------------------------------------------------------------------------- active configuration
    cdef ConfigEntry newest(self):
        return <ConfigEntry>self.configs[len(self.configs) - 1]

    cdef int adopt(self, ConfigEntry config) except -1:
        cdef Core core = self.core
        cdef int64_t changed
        cdef int i
        cdef Members m
        memset(&m, 0, sizeof(m))
        if members_decode(config.payload, len(config.payload), &m):
            raise InvariantError("the log contains a configuration that this version cannot decode")
        if m.min_timeout_ms != self.min_timeout_ms:
            raise ConfigError(
                f"raft.election.election_timeout_min_ms is {self.min_timeout_ms} here, but the "
                f"cluster was formed with {m.min_timeout_ms}; set it to {m.min_timeout_ms} and "
                "restart")
        self.configs.append(config)
        while len(self.configs) > 1 and (<ConfigEntry>self.configs[1]).index <= core.raft.commit:
            del self.configs[0]                 # committed entries are never truncated
        core.log.shared = not is_sole_voter(&m, core.meta.state.node,
                                            core.meta.state.incarnation)
        self.free_slots(&m)
        changed = assign_slots(&core.members, &m, core.meta.state.node, core.meta.state.incarnation)
        invariant(core.members.min_timeout_ms == self.min_timeout_ms,
                  "all members have the same minimum election timeout")
        self.on_members_changed(changed, config.index)
        if core.members.flags[slot_in(&core.members, core.meta.state.node)]:
            self.own_config = config.index
        elif self.own_config > config.index:     # that entry was truncated
            self.own_config = 0
        core.raft.excluded = 0 < self.own_config < config.index
        for i in range(core.members.count):
            self.send_named(i)
        return 0

    cdef int send_named(self, int slot) except -1:
        """A lagging peer relies on `own_config` until that configuration reaches its own log."""
        cdef Core core = self.core
        cdef Outbox box = <Outbox>core.boxes[slot]
        if not core.contacts[slot].up:
            return 0
        flags = KNOWN if self.knows(core.contacts[slot].incarnation) else 0
        box.begin(FRAME_NAMED, flags, core.raft.term)
        box.put_u64(self.own_config)
        return box.end()

    cdef int on_members_changed(self, uint64_t changed, uint64_t index) except -1:
        """Update Raft, the connections and the session after the members changed."""
        cdef Core core = self.core
        cdef uint64_t now = core.io.now_us(core.io.ctx)
        cdef uint64_t own = core.meta.state.node
        cdef Config config
        cdef bint has_others = False
        cdef int i
        self.has_non_members = False
        for i in range(core.members.count):
            has_others |= core.members.flags[i] != 0 and core.members.id[i] != own
            self.has_non_members |= (core.members.flags[i] == 0
                                     and core.members.id[i] not in (0, own))
        if index or core.raft.config.count:     # otherwise the cluster is not bootstrapped yet
            config_from(&config, &core.members)
            core.raft.adopt(&config, index, now)
        for i in range(MAX_MEMBERS):
            if changed >> i & 1:
                core.raft.reset_peer(i)
            if core.contacts[i].up and not core.raft.peers[i].up and self.counts(i):
                core.raft.link_up(core.members.id[i], now)
        self.in_progress = is_changing(&core.members)
        if core.single_node and has_others:     # writes now need a registered session
            core.single_node = False
            core.writes.ready = False
        if self.on_members is not None:
            self.on_members()
        return 0

    cdef int cut_configs(self, uint64_t to) except -1:
        if self.core.raft.config_index <= to:
            return 0
        while len(self.configs) > 1 and self.newest().index > to:
            self.configs.pop()
        # One configuration always remains. At worst, it is that of the bootstrap.
        return self.adopt(self.configs.pop())

    cdef int announce_links(self, uint64_t now_us) except -1:
        cdef Core core = self.core
        cdef int i
        for i in range(core.members.count):
            if core.contacts[i].up and self.counts(i):
                core.raft.link_up(core.members.id[i], now_us)
        return 0

    # ---------------------------------------------------------------------------------- non-members
    cdef int admit(self, uint64_t node, uint64_t config) except? -1:
        """The leader may be a member not yet known here, or one whose removal is uncommitted.
        Such a peer gets a slot so that its requests are answered. It does not count, because it
        may as well belong to another cluster."""
        cdef Core core = self.core
        cdef int slot
        if config == 0 or config <= core.raft.config_index <= core.raft.commit or (
                core.members.count == MAX_MEMBERS and slot_in(&core.members, 0) < 0):
            return -1
        slot = allocate_slot(&core.members, node, 0)
        self.on_members_changed(0, core.raft.config_index)
        return slot

    cdef int free_slots(self, const Members *next) except -1:
        """Disconnect non-members until there are enough slots for the members of `next`."""
        cdef Core core = self.core
        cdef uint64_t own = core.meta.state.node, node
        cdef int i, shortfall = core.members.count - MAX_MEMBERS
        for i in range(next.count):
            node = local_id(next, i, own, core.meta.state.incarnation)
            shortfall += slot_in(&core.members, node) < 0
        for i in range(core.members.count):
            shortfall -= core.members.id[i] == 0
        for i in range(core.members.count):
            node = core.members.id[i]
            if shortfall <= 0:
                break
            if node in (0, OTHER_SELF, own, core.raft.leader) or slot_in(next, node) >= 0:
                continue
            self.disconnect(i)
            core.members.id[i] = 0
            shortfall -= 1
        return 0

    cdef int disconnect(self, int slot) except -1:
        cdef Link link = <Link>self.core.links[slot], bulk = <Link>self.core.bulks[slot]
        if link is not None:
            self.unlink(slot)
            link.close()
        if bulk is not None:
            self.unlink_bulk(slot)
            bulk.close()
        return 0

    cdef int unlink(self, int slot) except -1:
        cdef Core core = self.core
        core.links[slot] = None
        core.contacts[slot].up = False
        (<Outbox>core.boxes[slot]).clear()
        return core.raft.link_down(core.members.id[slot], core.io.now_us(core.io.ctx))

    cdef int unlink_bulk(self, int slot) except -1:
        self.core.bulks[slot] = None
        (<Outbox>self.core.bulk_boxes[slot]).clear()
        return 0

    cdef int notify_removed(self, uint64_t now_us) except -1:
        """Notify peers whose removal is committed, and free their slots once they disconnect."""
        cdef Core core = self.core
        cdef uint64_t own = core.meta.state.node
        cdef Outbox box
        cdef bint left = False
        cdef int i
        for i in range(core.members.count):
            if core.members.flags[i] or core.members.id[i] in (0, own):
                continue
            if not core.contacts[i].up and core.bulks[i] is None:
                core.members.id[i] = 0
                left = True
            elif (core.contacts[i].config < core.raft.config_index <= core.raft.commit
                  and not core.contacts[i].removal_sent):
                core.contacts[i].removal_sent = True
                box = <Outbox>core.boxes[i]
                box.begin(FRAME_BYE, REMOVED, 0)
                box.put_u64(core.raft.config_index)
                box.end()
        return self.on_members_changed(0, core.raft.config_index) if left else 0

    # --------------------------------------------------------------------------- membership changes
    cdef bint may_change(self) noexcept:
        """Allow one change at a time, and only after a commit in this term (D 4.1 and erratum)."""
        cdef Core core = self.core
        return (core.raft.role == LEADER and core.raft.transfer_target == 0
                and core.raft.config_index <= core.raft.commit
                and 0 < core.raft.noop <= core.raft.commit)

    cdef int change(self, Members *next) except -1:
        cdef Core core = self.core
        cdef int own = slot_in(next, core.meta.state.node)
        cdef bytes payload
        cdef uint64_t index
        # The leader records its own address from its settings, which may be new or have changed.
        if self.address is not None:
            fill_member(next, own, next.id[own], next.incarnation[own], next.flags[own],
                        self.address)
        invariant(core.raft.config_index <= core.raft.commit, "membership changes do not overlap")
        invariant(0 < core.raft.noop <= core.raft.commit,
                  "a leader commits in its term before it changes membership")
        invariant(is_joint(next) or is_joint(&core.members) or same_voters(next, &core.members),
                  "voters change only through a joint configuration")
        payload = encode_members(next)
        if slot_in(&core.members, OTHER_SELF) >= 0:
            raise InvariantError("this node leads, but another incarnation of it is a member")
        index = core.log.append(core.raft.term, ENTRY_CONFIG, payload, len(payload))
        core.raft.propose(1)
        return self.adopt(ConfigEntry(index, payload))

    cdef int advance_change(self, uint64_t now_us) except -1:
        """Take the next step of a change: leave the joint configuration, record a new learner's
        incarnation, or promote a learner that has caught up."""
        cdef Core core = self.core
        cdef Members m
        cdef int i
        if not self.may_change() or not core.log.can_append(CONFIG_BYTES, False):
            return 0
        m = core.members
        if is_joint(&m):
            leave_joint(&m)
            return self.change(&m)
        for i in range(m.count):
            if self.awaits_binding(i) and self.may_bind(i):
                m.incarnation[i] = core.contacts[i].incarnation
                return self.change(&m)
            if m.flags[i] & PROMOTING and m.incarnation[i] and self.has_caught_up(i, now_us):
                invariant(core.raft.peers[i].match, "a learner catches up before it is promoted")
                make_voter(&m, i)
                return self.change(&m)
        return 0

    cdef bint awaits_binding(self, int slot) noexcept:
        cdef Core core = self.core
        return (core.members.flags[slot] & LEARNER and core.members.incarnation[slot] == 0
                and core.contacts[slot].up)

    cdef bint may_bind(self, int slot) noexcept:
        cdef const Contact *peer = &self.core.contacts[slot]
        return peer.last == peer.config == 0 or peer.knows_this_node

    cdef bint has_caught_up(self, int slot, uint64_t now_us) noexcept:
        """Return whether the learner's last catch-up round took less than an election timeout."""
        cdef Core core = self.core
        cdef uint64_t match = core.raft.peers[slot].match
        if self.catch_up_term != core.raft.term:
            self.catch_up_term = core.raft.term
            memset(self.catch_up_to, 0, sizeof(self.catch_up_to))
        if self.catch_up_to[slot] and match >= self.catch_up_to[slot] and (
                now_us - self.catch_up_us[slot] < core.raft.opt.timeout_us):
            self.catch_up_to[slot] = 0
            return True
        if self.catch_up_to[slot] == 0 or match >= self.catch_up_to[slot]:
            self.catch_up_to[slot] = core.raft.commit
            self.catch_up_us[slot] = now_us
        return False

"""Raises the cluster version, or reports the members that block it. See cluster_version.pxd."""
cimport cython
from libc.stdint cimport uint32_t

from dengine._core.base.fields cimport Reader, read_from, take_u8, take_u32, take_u64
from dengine._core.base.interfaces cimport NO_SPACE, NOT_UPGRADED
from dengine._core.disk.log cimport SMALL
from dengine._core.disk.record cimport ENTRY_SWITCH, ENTRY_SWITCH3, ENTRY_SWITCH4, ENTRY_SWITCH5
from dengine._core.raft.members cimport OTHER_SELF
from dengine._core.raft.messages cimport LEADER
from dengine._core.raft.wire cimport FRAME_HELD, FRAME_RISE, Outbox
from dengine._core.store.command cimport encode_switch
from dengine._core.store.versions cimport FIRST_VERSION, MAX_VERSION

cdef enum:
    RETRY_US = 50000            # interval between requests to the leader

cdef dict ENTRY_KINDS = {2: ENTRY_SWITCH, 3: ENTRY_SWITCH3, 4: ENTRY_SWITCH4, 5: ENTRY_SWITCH5}


@cython.final
cdef class ClusterVersion:
    def __cinit__(self, Core core not None):
        self.core = core

    cdef int request(self, uint8_t version, int leader, uint64_t now_us) except -1:
        cdef Core core = self.core
        cdef Outbox box
        if core.raft.role == LEADER:
            return self.propose(version, now_us)
        if leader < 0:
            return WAITING
        if core.contacts[leader].max_version < version:  # the leader would not understand RISE
            core.upgrade_error = refusal_message(self.blockers(version))
            return NOT_UPGRADED
        if now_us >= self.retry_us:
            self.retry_us = now_us + RETRY_US
            box = <Outbox>core.boxes[leader]
            box.begin(FRAME_RISE, version, core.raft.term)
            box.end()
        return WAITING

    cdef int propose(self, uint8_t version, uint64_t now_us) except -1:
        cdef Core core = self.core
        cdef list missing
        # Until its no-op is applied, the leader cannot tell whether a predecessor already switched.
        if (not core.raft.accepts_writes(now_us) or core.state.applied < core.raft.noop
                or (self.proposed_term == core.raft.term and self.proposed >= version)):
            return WAITING
        missing = self.blockers(version)
        if missing:
            core.upgrade_error = refusal_message(missing)
            return NOT_UPGRADED
        if not core.log.can_append(SMALL, False):
            return NO_SPACE
        self.append_switch(version)
        core.raft.propose(1)
        return WAITING

    cdef int form(self) except -1:
        if self.first == FIRST_VERSION or self.blockers(self.first):
            return 0
        self.append_switch(self.first)
        return 1

    cdef int append_switch(self, uint8_t version) except -1:
        cdef bytes payload = encode_switch(version)
        self.proposed_term = self.core.raft.term
        self.proposed = version
        self.core.log.append(self.proposed_term, ENTRY_KINDS[version], payload, len(payload))
        return 0

    cdef list blockers(self, uint8_t version):
        cdef Core core = self.core
        cdef list found = []
        cdef int i
        for i in range(core.members.count):
            if core.members.flags[i] == 0 or core.members.id[i] in (core.meta.state.node,
                                                                    OTHER_SELF):
                continue
            if (not core.contacts[i].up
                    or core.members.incarnation[i] != core.contacts[i].incarnation):
                found.append((core.members.id[i], DISCONNECTED))
            elif core.contacts[i].max_version < version:
                found.append((core.members.id[i], OLDER))
        return sorted(found)

    cdef int on_request(self, int slot, const Frame *f, uint64_t now_us) except -1:
        cdef Core core = self.core
        cdef Outbox box = <Outbox>core.boxes[slot]
        cdef uint8_t version = version_in(f)
        cdef list missing
        if core.raft.role != LEADER or version > MAX_VERSION:
            return 0
        core.raft.want(slot, core.raft.last)            # notify it as soon as the switch commits
        if core.state.cluster_version >= version or self.propose(version, now_us) != NOT_UPGRADED:
            return 0
        missing = self.blockers(version)
        box.begin(FRAME_HELD, version, core.raft.term)
        box.put_u32(<uint32_t>len(missing))
        for node, why in missing:
            box.put_u64(node)
            box.put_u8(why)
        return box.end()

    cdef object on_refusal(self, const Frame *f):
        cdef Reader r
        cdef uint32_t n, _
        cdef list missing = []
        read_from(&r, f.body, f.size)
        n = take_u32(&r)
        for _ in range(n):
            if r.bad:
                break
            missing.append((take_u64(&r), take_u8(&r)))
        if r.bad or r.at != r.end:
            return "malformed HELD frame"
        self.core.upgrade_error = refusal_message(missing)
        self.retry_us = 0                       # retry promptly: other writes may be queued
        return None


cdef str describe_blocker(uint8_t why):
    return "runs an older version of dengine" if why == OLDER else "is not connected"


cdef str refusal_message(list missing):
    """Return the error message for an operation that needs a higher cluster version."""
    reasons = ", ".join([f"node {node} {describe_blocker(why)}" for node, why in missing])
    return f"this operation requires all nodes to be upgraded and connected: {reasons}"

"""Online checks of Raft's invariants and the durability guarantees. See checks.pxd.

The checks only read the nodes. Node i has the ID i + 1.
"""
from libc.stdlib cimport free
from libc.string cimport memset

from dengine._core.base.crc cimport crc32c
from dengine._core.base.interfaces cimport RECORD_HEADER
from dengine._core.disk.record cimport (ENTRY_COMMAND, ENTRY_CONFIG, ENTRY_NOOP, ENTRY_RENEWAL,
                                        ENTRY_TICK, Record, is_switch)
from dengine._core.raft.members cimport VOTER, VOTER_OLD, Members, members_decode
from dengine._core.raft.messages cimport GRANTED, LEADER, RECOVERING, PRE, Message
from dengine._core.raft.quorum cimport all_have, quorum_has
from dengine._core.raft.wire cimport (FRAME_DURABLE, FRAME_OK, FRAME_VOTE, FRAME_VOTED, Frame,
                                      frame_check, message_decode)
from dengine._core.store.state cimport ReplicatedState
from tests.sim.disk_tracker cimport crc_of, entry_of, needs_switch
from tests.sim.leases cimport leases_digest
from tests.sim.maps cimport Map, Words, push

from tests.sim.disk_tracker import Violation

cdef enum:
    # An acknowledgement may come this long after the clock reading that allowed it.
    SLACK_US = 100_000


cdef uint64_t time_digest(ReplicatedState m) noexcept:
    """Return a digest of the replicated time, the state that expires with it, and the version."""
    cdef uint64_t[5] all = [m.clock.now_ms, m.idempotency.horizon_ms, m.idempotency.count(),
                            leases_digest(m.leases) if m.leases.count else 0, m.cluster_version]
    return <uint64_t>crc32c(<const char *>all, sizeof(all), 0) << 32


# ----------------------------------------------------------------------------------------- checks
cdef class Checks(DiskTracker):
    def __cinit__(self, int nodes, int strategy):
        self.configs = []
        self.commands = []
        self.chain, self.leaders, self.sent_votes, self.noops = Map(), Map(), Map(), Map()

    def __dealloc__(self):
        free(self.committed_in.at)
        free(self.committed_us.at)
        free(self.digests.at)

    cdef int on_boot(self, int node, Driver driver) except -1:
        """Check that a restart lost no stored entry, and no saved term or vote."""
        cdef int h = self.directory[node]
        cdef Words *log = &self.logs[h]
        cdef uint64_t held = self.cached[h]
        cdef uint64_t base = driver.core.raft.terms.base
        self.on_meta_synced(node)
        if base and held >= base and log.at[base - 1] != self.committed.at[base - 1]:
            held = base                     # it installed a snapshot that its log did not match
            while held and log.at[held - 1] != self.committed.at[held - 1]:
                held -= 1
            self.synced[h] = min(self.synced[h], held)
        if driver.core.meta.state.term != self.term[h] or (
                driver.core.meta.state.vote != self.vote[h]):
            raise Violation(f"node {node + 1} saved term {self.term[h]} and vote {self.vote[h]}, "
                            f"but restarted with {driver.core.meta.state.term} and "
                            f"{driver.core.meta.state.vote}")
        if driver.core.log.last < held or (held > driver.core.raft.terms.base
                                           and log.at[held - 1] != key(driver, held)):
            raise Violation(f"node {node + 1} held entries up to {held}, but restarted with "
                            f"{driver.core.log.last}")
        log.count = held
        if driver.core.state.applied > self.synced[h]:      # in a snapshot, which is on its disk
            self.synced[h] = driver.core.state.applied
        self.commit[node] = self.applied[node] = self.led[node] = 0
        self.drivers[node] = driver
        return self.after_step(node, driver)

    cdef int on_exit(self, int node, Driver driver, bint power) except -1:
        """Record what must survive: the page cache after a kill, synced data after a power cut."""
        self.scan_disk(node, driver)
        if power:
            self.on_cache_lost(node)
        self.led[node] = 0
        self.drivers[node] = None
        return 0

    cdef int after_step(self, int node, Driver driver) except -1:
        cdef int h = self.directory[node]
        cdef uint64_t digest, i
        if driver.core.raft.last != driver.core.log.last and driver.core.failed is None:
            raise Violation(f"node {node + 1}: raft ends at {driver.core.raft.last}, the log at "
                            f"{driver.core.log.last}")
        self.check_log(node, driver)
        i = driver.core.raft.known_leader()
        if i and self.leaders.get(driver.core.raft.saved_term) != i and (
                driver.core.raft.role != LEADER):
            raise Violation(f"node {node + 1} wrongly reports node {i} as the leader of term "
                            f"{driver.core.raft.saved_term}")
        if driver.core.log.synced > self.synced[h]:
            self.scan_disk(node, driver)
            if driver.core.log.synced > self.synced[h]:
                raise Violation(f"node {node + 1} considers entries up to {driver.core.log.synced} "
                                f"synced, but the disk has only {self.synced[h]}")
        if driver.core.raft.role == LEADER:
            self.check_leader(node, driver)
        else:
            self.led[node] = 0
        if driver.core.raft.commit != self.commit[node]:
            self.check_commit(node, driver)
        if driver.core.raft.config_index != self.config_index[node]:
            self.config_index[node] = driver.core.raft.config_index
            self.members_of[node] = driver.core.members
            self.config_of[node] = driver.core.raft.config
        i = driver.core.state.applied
        if i == self.applied[node]:
            return 0
        if i < self.applied[node]:
            raise Violation(f"node {node + 1}: applied index fell from {self.applied[node]} to {i}")
        self.applied[node] = i
        if self.may_be_ahead(driver):
            return 0
        digest = (driver.core.kv.digest() ^ time_digest(driver.core.state)) | 1
        while self.digests.count <= i:
            push(&self.digests, 0)
        if self.digests.at[i] == 0:
            self.digests.at[i] = digest
        if self.digests.at[i] != digest:
            raise Violation(f"the state of node {node + 1} at index {i} differs from that of the "
                            "first node to apply it")
        return 0

    cdef bint may_be_ahead(self, Driver driver) noexcept:
        """Return whether this is a learner that may hold entries that all voters lost."""
        return (self.by_all and not driver.core.raft.is_committed_voter()
                and driver.core.raft.role != LEADER)

    cdef int check_log(self, int node, Driver driver) except -1:
        """Check log matching: the same index and term imply the same chained checksum."""
        cdef int h = self.directory[node]
        cdef Words *log = &self.logs[h]
        cdef uint64_t last = driver.core.log.last, i = min(<uint64_t>log.count, last), term, entry
        cdef uint64_t base = driver.core.raft.terms.base
        while i > base and log.at[i - 1] != key(driver, i):
            i -= 1
        while 0 < i <= base and log.at[i - 1] != self.committed.at[i - 1]:
            i -= 1
        if i < log.count:
            self.cuts += 1
            # A snapshot repairs a learner that holds entries all voters lost; an append stops it.
            if i < self.commit[node] and not (
                    base > self.commit[node] and self.may_be_ahead(driver)):
                raise Violation(f"node {node + 1} truncated its log to {i}, below its commit index "
                                f"{self.commit[node]}")
            if self.config_of[node].count == 1:
                forget_withdrawn(self.chain, log, i, driver.core.raft.term)
            log.count = i
            self.cached[h] = min(self.cached[h], i)
            self.synced[h] = min(self.synced[h], i)
        self.check_snapshot(node, driver)
        while i < last:
            i += 1
            # Entries in a snapshot are committed; the state digest verifies its contents.
            entry = key(driver, i) if i > base else self.committed.at[i - 1]
            push(log, entry)
            term = entry >> 32
            if self.chain.first(i << 24 | term, entry) != entry:
                raise Violation(f"node {node + 1}: entry {i} of term {term} differs from that of "
                                "another node")
        return 0

    cdef int check_leader(self, int node, Driver driver) except -1:
        cdef uint64_t term = driver.core.raft.term
        cdef uint64_t directory
        cdef uint32_t votes = 0, full_votes = 0
        cdef int i
        if driver.core.raft.noop and not self.noops.get(term):
            self.noops.put(term, noop_index(driver))
        if self.led[node] == term:
            return 0
        self.led[node] = term
        self.elections += 1
        self.by_all += driver.core.raft.elected_by_all
        i = <int>self.leaders.first(term, node + 1)
        if i != node + 1:
            raise Violation(f"nodes {node + 1} and {i} both lead term {term}")
        for i in range(driver.core.members.count):
            directory = self.directory_of(&driver.core.members, i)
            votes |= (self.votes.get(term << 16 | directory) == <uint64_t>node + 1) << i
            full_votes |= (self.full_votes.get(term << 16 | directory) == <uint64_t>node + 1) << i
        if not all_have(&driver.core.raft.config, votes) and (
                not quorum_has(&driver.core.raft.config, full_votes)
                or (driver.core.raft.commit == 0 and self.committed.count == 0
                    and driver.core.raft.config_index == 0)):
            raise Violation(f"node {node + 1} leads term {term} with durable votes {votes:b}, of "
                            f"which {full_votes:b} are from nodes that were not recovering")
        return self.check_completeness(node)

    cdef int check_completeness(self, int node) except -1:
        """Check leader completeness: the leader has every entry committed in earlier terms."""
        cdef int h = self.directory[node]
        cdef Words *log = &self.logs[h]
        cdef size_t n = self.committed.count
        while n and self.committed_in.at[n - 1] >= self.led[node]:
            n -= 1
        if n and (log.count < n or log.at[n - 1] != self.committed.at[n - 1]):
            if self.drivers[node] is not None and (
                    (<Driver>self.drivers[node]).core.raft.elected_by_all):
                return self.accept_loss(node, n)
            raise Violation(f"node {node + 1} leads term {self.led[node]} without the committed "
                            f"entry {n}")
        return 0

    cdef int accept_loss(self, int node, size_t n) except -1:
        """Accept a loss after an election by all voters, if no voter still has the entries."""
        cdef Words *log = &self.logs[self.directory[node]]
        cdef Driver driver = <Driver>self.drivers[node]
        cdef size_t kept = min(n, log.count), i
        cdef uint64_t h
        cdef int j
        while kept and log.at[kept - 1] != self.committed.at[kept - 1]:
            kept -= 1
        for j in range(driver.core.members.count):
            if not driver.core.members.flags[j] & (VOTER | VOTER_OLD):
                continue
            h = self.directory_of(&driver.core.members, j)
            if self.logs[h].count > kept and self.logs[h].at[kept] == self.committed.at[kept] and (
                    max(self.cached[h], self.synced[h]) > kept):
                raise Violation(f"node {node + 1} leads term {self.led[node]} without the "
                                f"committed entry {kept + 1}, which node "
                                f"{driver.core.members.id[j]} has")
        if not self.mem_first or self.committed_us.at[n - 1] > (
                self.committed_us.at[kept] + self.max_unflushed_us + SLACK_US):
            raise Violation(f"entries {kept + 1} to {n} were lost, although they were acknowledged "
                            "over a longer time than may stay unflushed")
        self.lost_writes += n - kept
        self.committed.count = self.committed_in.count = self.committed_us.count = kept
        self.commands = [c for c in self.commands if c[0] <= kept]
        self.switched_at = self.switched_at if self.switched_at <= kept else 0
        self.configs = [c for c in self.configs if c[0] <= kept]
        self.members = self.configs[len(self.configs) - 1][1] if self.configs else {}
        for i in range(kept + 1, self.digests.count):
            self.digests.at[i] = 0
        return 0

    cdef int check_commit(self, int node, Driver driver) except -1:
        cdef int h = self.directory[node]
        cdef uint64_t i, commit = driver.core.raft.commit
        cdef bint noop
        cdef int j
        cdef Words *log = &self.logs[h]
        if commit < self.commit[node]:
            raise Violation(f"node {node + 1}: commit index fell from {self.commit[node]} to "
                            f"{commit}")
        if commit > log.count:
            raise Violation(f"node {node + 1} commits {commit}, but its log ends at {log.count}")
        if driver.core.raft.role == LEADER and log.at[commit - 1] >> 32 != driver.core.raft.term:
            raise Violation(f"node {node + 1} leads term {driver.core.raft.term} and commits up to "
                            f"entry {commit} of term {log.at[commit - 1] >> 32}")
        for i in range(self.commit[node], commit):
            if i < self.committed.count:
                if self.committed.at[i] != log.at[i] and self.may_be_ahead(driver):
                    break
                if self.committed.at[i] != log.at[i]:
                    raise Violation(f"node {node + 1} commits a different entry at index {i + 1}")
                continue
            for j in range(self.nodes):
                if self.drivers[j] is not None:
                    self.scan_disk(j, <Driver>self.drivers[j])
            noop = self.noops.get(log.at[i] >> 32) == i + 1 or (
                entry_of(driver.core.log, i + 1).kind == ENTRY_CONFIG)
            if not self.quorum_holds(&driver.core.members, &driver.core.raft.config, i, log.at[i],
                                     noop) and (
                    # If the configuration changed in this step, either one may have applied.
                    driver.core.raft.config_index == self.config_index[node]
                    or not self.quorum_holds(&self.members_of[node], &self.config_of[node], i,
                                             log.at[i], noop)):
                raise Violation(f"node {node + 1} commits entry {i + 1}"
                                f"{', which must be synced,' if noop else ''} but no quorum "
                                "has it")
            push(&self.committed, log.at[i])
            push(&self.committed_in, driver.core.raft.term)
            push(&self.committed_us, self.now_us[0])
            self.note_command(driver, i + 1)
            for j in range(self.nodes):         # an older leader may commit late
                if self.led[j] > driver.core.raft.term:
                    self.check_completeness(j)
        self.commit[node] = commit
        return 0

    cdef int note_command(self, Driver driver, uint64_t index) except -1:
        cdef const Record *r = entry_of(driver.core.log, index)
        cdef Members m
        cdef int i
        if is_switch(r.kind):
            if not self.switched_at:
                self.commands.append((index, None))
                self.switched_at = index
        elif r.kind == ENTRY_COMMAND:
            if not self.switched_at and needs_switch(<const char *>(r + 1),
                                                     r.length - RECORD_HEADER):
                raise Violation(f"entry {index} uses a new operation before the version switch")
            self.commands.append((index, (<const char *>r)[RECORD_HEADER:r.length]))
        elif r.kind == ENTRY_NOOP and r.length > RECORD_HEADER:
            self.commands.append((index,
                                  (<const uint64_t *>(<const char *>r + RECORD_HEADER))[0]))
        elif r.kind == ENTRY_CONFIG:
            memset(&m, 0, sizeof(m))
            members_decode(<const char *>r + RECORD_HEADER, r.length - RECORD_HEADER, &m)
            self.members = {m.incarnation[i]: m.id[i] for i in range(m.count)}
            self.configs.append((index, self.members))
        elif r.kind == ENTRY_TICK or r.kind == ENTRY_RENEWAL:
            self.commands.append((index, tuple([
                (<const uint64_t *>(<const char *>r + RECORD_HEADER))[i]
                for i in range(<int>((r.length - RECORD_HEADER) // sizeof(uint64_t)))])))
        return 0

    cdef int on_send(self, int node, Driver driver, int to, const char *data, size_t n) except -1:
        """Check that outgoing frames rely only on durable state."""
        cdef size_t used = 0
        while n:
            self.check_sent_frame(node, driver, to, data, n, &used)
            data += used
            n -= used
        return 0

    cdef int check_sent_frame(self, int node, Driver driver, int to, const char *at, size_t n,
                              size_t *used) except -1:
        cdef int h = self.directory[node]
        cdef Frame f
        cdef Message m
        cdef uint64_t held, noop
        cdef bint voted
        if frame_check(at, n, &f, used) != FRAME_OK:
            raise Violation(f"node {node + 1} sends an invalid frame")
        if f.kind < FRAME_VOTE or f.kind > FRAME_DURABLE or (
                f.kind <= FRAME_VOTED and f.flags & PRE):
            return 0
        if f.term > self.term[h]:
            raise Violation(f"node {node + 1} sends in term {f.term}, but saved {self.term[h]}")
        voted = f.kind == FRAME_VOTED and f.flags & GRANTED
        if voted and self.term[h] > f.term:    # it cannot vote in that term again: as good as saved
            self.votes.first(f.term << 16 | h, to + 1)
            if not f.flags & RECOVERING:
                self.full_votes.first(f.term << 16 | h, to + 1)
        if voted and self.votes.get(f.term << 16 | h) != <uint64_t>to + 1:
            raise Violation(f"node {node + 1} votes for {to + 1} in term {f.term} before saving "
                            "the vote")
        if voted and self.sent_votes.first(f.term << 16 | h, to + 1) != <uint64_t>to + 1:
            raise Violation(f"node {node + 1} votes for {to + 1} in term {f.term}, in which it has "
                            f"voted for {self.sent_votes.get(f.term << 16 | h)}")
        if voted and not f.flags & RECOVERING and self.first_lost_commit(node):
            raise Violation(f"node {node + 1} votes for {to + 1} without the recovering flag, but "
                            f"has lost the committed entry {self.first_lost_commit(node)}")
        # A new leader may have truncated, in this same step, what an earlier term acknowledged.
        if f.kind == FRAME_DURABLE and f.term == driver.core.raft.term:
            memset(&m, 0, sizeof(m))
            message_decode(&f, to + 1, &m)
            self.scan_disk(node, driver)
            held = self.cached[h] if self.mem_first else self.synced[h]
            if m.index > held:
                raise Violation(f"node {node + 1} acknowledges {m.index}, but holds only {held}")
            noop = self.noops.get(f.term)
            if noop and self.synced[h] < noop <= m.index:
                raise Violation(f"node {node + 1} acknowledges the no-op {noop}, but synced only "
                                f"{self.synced[h]}")
        return 0


cdef inline uint64_t key(Driver driver, uint64_t index) except? 0:
    return driver.core.raft.terms.at(index) << 32 | <uint64_t>crc_of(driver.core.log, index)


cdef uint64_t noop_index(Driver leader) except 0:
    """Return where the leader's no-op must be: first in its term, or after a new configuration."""
    cdef uint64_t index = leader.core.raft.noop     # which may be the switch entry after it
    while leader.core.raft.terms.at(index - 1) == leader.core.raft.term:
        index -= 1
    return index + (entry_of(leader.core.log, index).kind == ENTRY_CONFIG)


cdef int forget_withdrawn(Map chain, const Words *log, uint64_t kept, uint64_t term) except -1:
    """Let a single node reuse the indexes of the entries that it withdrew on a full disk."""
    cdef uint64_t index
    for index in range(kept + 1, log.count + 1):
        if log.at[index - 1] >> 32 == term:
            chain.put(index << 24 | term, 0)
    return 0

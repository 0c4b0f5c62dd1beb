"""Simulated nodes: their life cycle, disks and workers. See nodes.pxd."""
from libc.errno cimport EIO
from libc.stdint cimport int64_t, uint64_t

from dengine._core.base.interfaces cimport JOB_META, UNKNOWN, Job, Outcome, Waiter
from dengine._core.disk.jobs cimport refresh_mark
from dengine._core.disk.worker cimport JOBS, Ring
from dengine._core.node.open cimport open_with
from dengine._core.raft.messages cimport LEADER
from dengine._core.store.versions cimport FIRST_VERSION
from tests.sim.disk cimport Disk
from tests.sim.events cimport (EV_ALLOCATE, EV_BACKGROUND, EV_DELAYED_SYNC, EV_RESUME,
                               EV_STEP, EV_SYNC, EV_TICK, EV_WORK)
from tests.sim.memfs cimport (CALL_SYNC, CALL_SYNC_DIR, CALL_WRITE, arm, clock_us,
                              cut_power, finish_sync, kill_process, mount_again)

from dengine._core.node import control
from dengine.errors import CorruptionError, Error, RemovedError, StorageError
from dengine._node.datadir import Setup
from tests.sim.checks import Violation

CAPACITY = 4 << 20              # maximum file size
STALL_US = 50_000               # polling interval of a stalled disk
PATH = "/node"                  # the data directory on each node's own disk
ROLES = ("follower", "precandidate", "candidate", "leader")


cdef class Loop:
    """Stands in for the event loop of a Driver."""
    cdef Nodes nodes
    cdef SimNode node
    cdef uint64_t life

    def __init__(self, Nodes nodes not None, SimNode node not None):
        self.nodes = nodes
        self.node = node
        self.life = node.life

    def call_soon(self, callback):
        if self.life == self.node.life:
            self.nodes.push(self.nodes.now_us + 5 + self.nodes.vary(60), EV_STEP,
                            self.node.index, self.life, None)

    call_soon_threadsafe = call_soon


cdef class SimNode:
    def __repr__(self):
        return f"node {self.index + 1}"

    cdef uint64_t syncs(self) noexcept:
        return self.disk.state.calls[<int>CALL_SYNC] + self.disk.state.calls[<int>CALL_SYNC_DIR]

    cdef int check_no_sync_since(self, uint64_t before) except -1:
        if self.syncs() != before:
            raise Violation(f"a step of node {self.index + 1} waits for its disk")
        return 0


cdef class Nodes(Events):
    def __init__(self, seed, nodes=3, strategy=0, spare=0, **options):
        """`options` override fields of datadir.Setup. `spare` nodes are not started."""
        super().__init__(seed)
        self.first = nodes
        nodes += spare
        self.counts = {}
        self.broken = set()
        self.failing_syncs = set()
        self.sync_us = 100 + self.draw(6000)
        self.tick_us = 20_000
        self.checks = Checks(nodes, strategy)
        self.checks.now_us = &self.now_us
        self.checks.meta_paths = [PATH.encode() + b"/meta"] * nodes
        self.nodes = []
        fields = dict(
            members=[(i + 1, b"node:%d" % (i + 1)) for i in range(self.first)], cluster=7 + seed,
            cluster_named=True, strategy=strategy, threshold=100, interval_us=20_000,
            max_unflushed_us=200_000, segment_bytes=1 << 20, min_timeout_ms=600, timeout_ms=1200,
            heartbeat_ms=100, lease_ms=500, waiting_writes=10_000,
            waiting_reads=10_000, waiting_bytes=1 << 30, idempotency_retention_ms=20_000,
            boot_id=bytes(16),
            snapshot_entries=1 << 40, snapshot_bytes=1 << 40, snapshot_keep_bytes=1 << 40)
        fields.update(options)
        self.checks.max_unflushed_us = fields["max_unflushed_us"]
        for i in range(nodes):
            self.nodes.append(self.new_node(i, fields))

    def new_node(self, int index, dict fields):
        cdef SimNode node = SimNode()
        node.index = index
        if index >= self.first:
            fields = fields | {"joins": True, "members": [
                *fields["members"], (index + 1, b"node:%d" % (index + 1))]}
        node.setup = Setup(node=index + 1, incarnation=self.draw(1 << 60) + 1, **fields)
        self.checks.register(index, node.setup.incarnation)
        self.format(node)
        node.disk.state.clock.offset_us = 1_000_000 + self.draw(1 << 40)
        node.disk.state.clock.drift_ppm = <int64_t>self.draw(20_001) - 10_000
        node.deferred = []
        node.open = {}
        return node

    def format(self, SimNode node not None):
        """Give the node an empty disk, keeping its clock."""
        cdef Disk old = node.disk
        node.disk = Disk(self.draw(1 << 60), CAPACITY)
        if old is not None:
            node.disk.state.clock = old.state.clock
        node.disk.state.clock.base_us = &self.now_us
        node.disk.state.loses_unsynced = self.steady
        node.ahead = False
        self.checks.disks[node.index] = node.disk.state

    def make_steady(self):
        """Disable random timings and clock drift. A power cut then loses all unsynced data."""
        cdef SimNode node
        self.steady = True
        for node in self.nodes:
            node.disk.state.loses_unsynced = True
            node.disk.state.clock.offset_us = 1_000_000
            node.disk.state.clock.drift_ppm = 0

    cpdef int count(self, str what) except -1:
        self.counts[what] = self.counts.get(what, 0) + 1
        return 0

    # ------------------------------------------------------------------------------------- events
    cdef int node_event(self, SimNode node, int kind, object what) except -1:
        """Handle an event from the node's own timer, loop or workers."""
        if kind == EV_TICK:
            self.push(self.now_us + self.tick_us - 1000 + self.vary(2000), EV_TICK, node.index,
                      node.life, None)
            self.run_node(node)
        elif kind == EV_STEP:
            syncs = node.syncs()
            node.driver.wake()
            node.check_no_sync_since(syncs)
        elif kind == EV_SYNC:
            self.sync_done(node)
        elif kind == EV_BACKGROUND:
            node.preparing = False
            freed = node.disk.state.freed
            node.driver.core.background.run_one()
            node.disk.state.freed = freed
            self.run_node(node)
        elif kind == EV_ALLOCATE:
            node.allocating = node.driver.core.prealloc.allocator.ring.busy = False
            if self.now_us >= node.stalled_us:
                freed = node.disk.state.freed
                node.driver.core.prealloc.allocator.run_one()
                node.disk.state.freed = freed
                self.run_node(node)
        elif kind == EV_DELAYED_SYNC:
            node.late_us = 0
        elif kind == EV_WORK:
            self.work(node, <Work>what)
        return 0

    cdef int connect(self, int i) except -1:
        raise NotImplementedError

    cdef int hang_up(self, SimNode node, bint sent) except -1:
        raise NotImplementedError

    # -------------------------------------------------------------------------------------- nodes
    def start(self, nodes=None):
        """Start the given nodes (default: the initial members), and let them connect."""
        for i in range(self.first) if nodes is None else nodes:
            self.boot(i)

    def boot(self, int i):
        """Start a dead node from its disk."""
        cdef SimNode node = <SimNode>self.nodes[i]
        if node.disk.state.dead:                # unsynced data is lost
            node.forgot = True
            mount_again(node.disk.state)
        names = [n for n in node.disk.names(PATH + "/log")]
        has_meta = "meta" in node.disk.names(PATH)
        node.setup.seed = self.draw(1 << 60) + 1
        node.setup.nonce = self.draw(1 << 60) + 1
        node.life += 1
        self.broken.discard(i)
        self.failing_syncs.discard(i)
        node.works = []
        node.installed = 0
        try:
            node.driver = open_with(&node.disk.io, PATH.encode(), has_meta, names,
                                    node.disk.names(PATH + "/snapshot"), node.setup)
        except StorageError:
            node.forgot = True
            raise
        node.driver.snapshots.on_snapshot = lambda work: self.begin_work(node, work)
        if self.on_open is not None:
            self.on_open(i, node.driver)
        if node.driver.core.meta.recovery_reason is not None and not node.forgot:
            raise Violation(f"node {i + 1} is recovering, but lost nothing: "
                            f"{node.driver.core.meta.recovery_reason}")
        node.forgot = False
        if node.old:
            node.driver.core.live_version = FIRST_VERSION
        node.alive = True
        node.paused = node.syncing = node.preparing = node.allocating = False
        node.late_us = node.role = node.seen_steps = 0
        node.full = node.dropping = False
        node.recycled = 0
        node.first = node.driver.core.log.first()
        node.deferred = []
        control.attach(node.driver, Loop(self, node))
        if node.driver.core.checkpoint.base.index:
            self.count("start: from a snapshot")
        self.count("start: " + ("an empty directory" if not has_meta else
                                "in doubt" if node.driver.core.raft.recovering else
                                "nothing to repair" if not node.driver.core.warnings else
                                "a torn tail cut"))
        if self.event_log is not None:
            text = (f"node {i + 1} starts in term {node.driver.core.meta.state.term}, its log ends "
                    f"at {node.driver.core.log.last}")
            self.log_event("; ".join([text, *node.driver.core.warnings]))
        self.checks.on_boot(i, node.driver)
        self.push(self.now_us + 1 + self.vary(self.tick_us), EV_TICK, i, node.life, None)
        self.connect(i)
        self.after_step(node)

    def kill(self, int i, power=False):
        """Kill the node; `power` also drops its page cache. Data in flight may still arrive."""
        cdef SimNode node = <SimNode>self.nodes[i]
        if not node.alive:
            raise ValueError(f"node {i} is dead already")
        self.count("power cut" if power else "kill")
        if not power and self.vary(4) == 0:     # as when its container is restarted
            self.new_boot_id(node)
        if power and node.syncing:
            self.count("power cut in a sync")
        if node.preparing and self.draw(2):     # it dies during a background job
            arm(node.disk.state, self.draw(2) * CALL_WRITE or CALL_SYNC, 1 + self.draw(2), EIO, 0)
            node.driver.core.background.run_one()
        elif node.allocating and self.draw(2):      # or during an allocator job
            node.disk.end(("write", "sync", "rename", "sync_dir")[self.draw(4)], 1)
            node.driver.core.prealloc.allocator.run_one()
        self.checks.on_exit(i, node.driver, power or i in self.failing_syncs)
        if power:
            self.lose_cache(node)
        else:
            kill_process(node.disk.state)
        self.clean_up(node)

    def cut_power(self, int i):
        """Cut the power of a dead node's machine, which loses its page cache."""
        self.checks.on_cache_lost(i)
        self.lose_cache(<SimNode>self.nodes[i])

    def lose_cache(self, SimNode node not None):
        """Reboot the node's machine: drop the page cache and change the boot ID."""
        self.new_boot_id(node)
        node.forgot = True
        cut_power(node.disk.state)

    def new_boot_id(self, SimNode node not None):
        cdef uint64_t number = int.from_bytes(node.setup.boot_id, "little") + 1
        node.setup.boot_id = number.to_bytes(16, "little")

    def stop(self, int i):
        """Shut the node down cleanly, syncing what it wrote."""
        cdef SimNode node = <SimNode>self.nodes[i]
        self.count("clean stop")
        if node.syncing:
            self.finish(node)
        node.driver.core.flusher.run_inline()   # as its thread does before exiting
        self.checks.on_meta_synced(i)
        self.checks.check_meta_copies(i, i in self.broken)
        for work in node.works:
            work.close()
        try:
            control.close(node.driver)
        except StorageError:
            if i not in self.broken:
                raise
        self.checks.on_exit(i, node.driver, i in self.failing_syncs)
        kill_process(node.disk.state)
        self.clean_up(node)

    def clean_up(self, SimNode node not None):
        """Clean up after the process: break its connections and fail its pending requests."""
        cdef int i = node.index
        node.forgot |= i in self.broken
        cdef bint sent = self.vary(2) != 0
        cdef Outcome unknown
        unknown.status = UNKNOWN
        unknown.revision = 0
        if self.event_log is not None:
            self.log_event(f"node {i + 1} is down")
        node.alive = False
        node.life += 1
        for client in list(node.open.values()):
            (<Waiter>client).done(&unknown)
        self.hang_up(node, sent)
        node.driver.loop = None
        node.driver.core.log.close()
        node.driver.core.meta.close()
        node.driver.core.transfer.close()
        node.driver.snapshots.on_snapshot = None
        node.works = []
        node.driver = None

    def pause(self, int i, uint64_t us):
        """Pause the process. Its clock keeps running."""
        cdef SimNode node = <SimNode>self.nodes[i]
        if node.alive and not node.paused:
            node.paused = True
            self.push(self.now_us + us, EV_RESUME, i, node.life, None)
            if self.event_log is not None:
                self.log_event(f"node {i + 1} is paused for {us} us")

    def pause_machine(self, int i):
        """Pause the process and its clock, until `resume_machine`."""
        cdef SimNode node = <SimNode>self.nodes[i]
        node.paused = True
        node.disk.state.clock.offset_us = clock_us(&node.disk.state.clock)
        node.disk.state.clock.base_us = NULL
        self.log_event(f"the machine of node {i + 1} is paused")

    def resume_machine(self, int i):
        cdef SimNode node = <SimNode>self.nodes[i]
        cdef uint64_t stopped_us = node.disk.state.clock.offset_us
        node.disk.state.clock.base_us = &self.now_us
        node.disk.state.clock.offset_us -= clock_us(&node.disk.state.clock) - stopped_us
        node.overruns_us = self.now_us + 2000 * node.setup.lease_ms
        self.resume(node)

    def resume(self, SimNode node not None):
        """Resume a paused node in the worst order: its timer first, then the deferred events."""
        if not node.paused or node.disk.state.clock.base_us == NULL:    # or its whole machine
            return 0
        node.paused = False
        deferred = node.deferred
        node.deferred = []
        for kind, more, what in sorted(deferred, key=lambda e: e[0] != EV_TICK):
            self.push(self.now_us, kind, node.index, more, what)
        return 0

    def stall(self, int i, uint64_t us):
        """Keep the node's disk from completing any sync for `us` microseconds."""
        (<SimNode>self.nodes[i]).stalled_us = self.now_us + us

    def fail(self, int i, str call, uint64_t nth=1, int error=EIO, uint64_t keep=0):
        """Make the nth call of this kind on the node's disk fail, which stops the node."""
        self.broken.add(i)
        if call == "sync":
            self.failing_syncs.add(i)           # unsynced data is lost, even if it is cached
        (<SimNode>self.nodes[i]).disk.fail(call, nth, error, keep)

    def lose_disk(self, int i):
        """Make all disk calls fail. The next start remounts the disk with only its synced data."""
        self.broken.add(i)
        self.failing_syncs.add(i)
        (<SimNode>self.nodes[i]).disk.die()

    def tear(self, int i, uint64_t keep):
        """Tear the node's next write after `keep` bytes, and kill it at the following one."""
        cdef SimNode node = <SimNode>self.nodes[i]
        self.broken.add(i)
        node.disk.shorten(1, keep)
        node.disk.end("write", 2)

    def fill(self, int i, uint64_t left):
        """Leave only `left` bytes free on the node's disk. A full disk must not stop the node."""
        (<SimNode>self.nodes[i]).disk.fill(left)

    def copy(self, int i):
        """Simulate a reflink copy of the node's directory."""
        (<SimNode>self.nodes[i]).disk.copy()

    def free(self, int i):
        """Make the free space on the node's disk unlimited."""
        (<SimNode>self.nodes[i]).disk.free()

    def cannot_save(self, int i):
        """Return whether the disk is full and overwriting the hard state needs new space."""
        cdef SimNode node = <SimNode>self.nodes[i]
        return node.disk.state.copies and node.disk.state.space != <uint64_t>-1

    def lose_reserve(self, int i):
        """Delete a dead node's reserve file and fill the space that this frees."""
        cdef Disk disk = (<SimNode>self.nodes[i]).disk
        disk.remove(f"{PATH}/log/reserve")
        disk.fill(0)

    def repair(self, int i):
        """Cancel pending disk faults. The node may still notice earlier failures."""
        (<SimNode>self.nodes[i]).disk.repair()

    cdef int run_node(self, SimNode node) except -1:
        cdef uint64_t syncs = node.syncs()
        node.driver.run()
        return node.check_no_sync_since(syncs)

    cdef int after_step(self, SimNode node) except -1:
        """After each step, schedule the workers' next jobs and run all checks."""
        cdef Driver driver = node.driver
        self.pump(node)
        if node.disk.state.freed_mapped:
            raise Violation(f"node {node.index + 1} frees a segment that is still mapped")
        if node.disk.state.torn_stores:
            node.disk.state.torn_stores = 0
            self.count("torn store into a mapping")
        self.steps += driver.steps != node.seen_steps
        node.seen_steps = driver.steps
        self.compacted += driver.core.log.first() > node.first
        self.recycled += driver.core.prealloc.recycled - node.recycled
        node.recycled = driver.core.prealloc.recycled
        if driver.core.transfer.installed != node.installed:
            node.installed = driver.core.transfer.installed
            self.count("snapshot installed")
        node.first = driver.core.log.first()
        if driver.core.prealloc.full != node.full:
            node.full = driver.core.prealloc.full
            self.count("full disk noticed" if node.full else "full disk has room again")
        if driver.core.raft.dropping != node.dropping:
            node.dropping = driver.core.raft.dropping
            if node.dropping:
                self.count("full disk: entries left out")
        if driver.core.failed is not None:
            self.stopped(node)
            return 0
        if driver.core.raft.role != node.role:
            self.roles[node.role][driver.core.raft.role] += 1
            if self.event_log is not None:
                self.log_event(f"node {node.index + 1} becomes {ROLES[driver.core.raft.role]} "
                               f"in term {driver.core.raft.term}")
            node.role = driver.core.raft.role
        self.digest ^= (driver.core.raft.term << 40 ^ driver.core.raft.commit << 20
                        ^ driver.core.raft.last)
        return self.checks.after_step(node.index, driver)

    def stopped(self, SimNode node not None):
        """Handle a node that stopped itself. Raise Violation unless an injected fault caused it."""
        why = node.driver.core.failed
        self.log_event(f"node {node.index + 1} stops: {why}")
        if isinstance(why, RemovedError) and not self.checks.is_member(node.setup.incarnation):
            self.count("removed node stopped")
            self.checks.on_exit(node.index, node.driver, node.index in self.failing_syncs)
            kill_process(node.disk.state)
            self.clean_up(node)
            if self.on_stop is not None:
                self.on_stop(node.index)
            return 0
        full = node.driver.core.single_node and node.disk.state.space != <uint64_t>-1 and (
            node.driver.core.raft.noop == 0)    # no reserve, and no space to begin a term
        if isinstance(why, CorruptionError) and self.checks.by_all and not self.votes(node):
            self.count("learner ahead of all voters")
            node.ahead = True
        elif not (node.index in self.broken or full) or not isinstance(why, StorageError):
            if isinstance(why.__cause__, Violation):
                raise why.__cause__
            raise Violation(f"node {node.index + 1} stopped: {why!r}")
        self.count("no room to begin a term" if full else "stopped by its disk")
        self.checks.on_exit(node.index, node.driver, node.index in self.failing_syncs)
        kill_process(node.disk.state)
        self.clean_up(node)
        if self.on_stop is not None:
            self.on_stop(node.index)

    def votes(self, SimNode node not None):
        """Return whether the node is a voter in its committed configuration."""
        return node.driver.core.raft.is_committed_voter()

    cdef int check_after_event(self) except -1:
        """Check that at most one node reports itself as primary."""
        cdef SimNode node
        cdef int n = 0
        for node in self.nodes:
            if node.alive and not node.paused and node.driver.core.raft.role == LEADER and (
                    node.driver.core.failed is None and self.now_us >= node.overruns_us
                    and node.driver.core.raft.has_valid_lease(clock_us(&node.disk.state.clock))):
                n += 1
        if n > 1:
            raise Violation("two nodes are primary at once")
        return 0

    # ------------------------------------------------------------------------------------ workers
    cdef int pump(self, SimNode node) except -1:
        """Schedule the workers' next jobs.

        A flusher job makes its calls either when it starts or when it ends. In both cases its syncs
        complete, and the driver is notified, only when it ends.
        """
        cdef Ring *r = node.driver.core.flusher.ring
        cdef Ring *p = node.driver.core.background.ring
        cdef Job *job
        cdef uint64_t now = clock_us(&node.disk.state.clock)
        if not node.preparing and p.head > p.done:
            node.preparing = True
            self.push(self.now_us + self.about(5000), EV_BACKGROUND, node.index, node.life, None)
        if not node.allocating and not node.driver.core.prealloc.allocator.idle():
            node.allocating = True
            # While the allocator is busy, the driver cannot take over its job.
            node.driver.core.prealloc.allocator.ring.busy = self.vary(2)
            takes_us = self.about(5000 if self.steady else 1000)
            self.push(self.now_us + (STALL_US if self.now_us < node.stalled_us else takes_us),
                      EV_ALLOCATE, node.index, node.life, None)
        if node.syncing or r.head == r.done:
            return 0
        job = &r.jobs[r.done % JOBS]
        if job.late:
            if now < job.not_before_us and not r.hurry and r.head == r.done + 1:
                if node.late_us == 0:
                    node.late_us = self.now_us + job.not_before_us - now
                    self.push(node.late_us, EV_DELAYED_SYNC, node.index, node.life, None)
                return 0
            r.hurry = 0
        node.syncing = True
        node.begun = self.vary(4) != 0
        if node.begun:
            node.disk.state.hold = True
            node.driver.core.flusher.run_one()
            node.disk.state.hold = False
            r.done -= 1                         # hide its completion until EV_SYNC
        node.waits += self.now_us < node.stalled_us
        return self.push(self.now_us + self.about(self.sync_us), EV_SYNC, node.index, node.life,
                         None)

    def finish(self, SimNode node not None):
        """Complete the flusher job in progress."""
        cdef Ring *r = node.driver.core.flusher.ring
        node.syncing = False
        if node.begun:
            r.done += 1
            finish_sync(node.disk.state)
        else:
            node.driver.core.flusher.run_one()
        if r.jobs[(r.done - 1) % JOBS].kind & JOB_META:
            self.checks.on_meta_synced(node.index)

    def begin_work(self, SimNode node not None, Work work not None):
        """Run snapshot work step by step, as its own thread would."""
        node.works.append(work)
        self.push(self.now_us + self.about(3000), EV_WORK, node.index, node.life, work)

    cdef int work(self, SimNode node, Work work) except -1:
        cdef bint more
        try:
            more = work.step()
        except Error as error:
            self.log_event(f"node {node.index + 1}: {error}")
            if not isinstance(error, StorageError):
                raise
            more = False
        if more:
            return self.push(self.now_us + self.about(self.sync_us), EV_WORK, node.index,
                             node.life, work)
        self.count("snapshot taken" if work.complete else "snapshot failed")
        if self.event_log is not None and work.complete:
            self.log_event(f"node {node.index + 1} has a snapshot of entry {work.index}")
        work.close()
        node.works.remove(work)
        node.driver.snapshot_ended(work)
        return self.run_node(node)

    cdef int sync_done(self, SimNode node) except -1:
        cdef Ring *r = node.driver.core.flusher.ring
        if self.now_us < node.stalled_us:
            return self.push(min(node.stalled_us, self.now_us + STALL_US), EV_SYNC, node.index,
                             node.life, None)
        self.finish(node)
        if r.head == r.done and (self.steady or self.draw(4) == 0):
            refresh_mark(r.sync_state, r.io)
        return self.run_node(node)

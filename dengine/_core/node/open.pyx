"""Opens the core of one node from its data directory.

Recovery proceeds in this order: identity, snapshot, log, configuration, Raft, session. No sockets
are opened and no threads are started.
"""
from libc.stdint cimport uint64_t
from libc.string cimport memset

from dengine._core.base.interfaces cimport MEM_FIRST, RECORD_HEADER
from dengine._core.base.kernel cimport kernel_at
from dengine._core.disk.hard_state cimport Meta
from dengine._core.disk.record cimport Record
from dengine._core.disk.recovery cimport recover
from dengine._core.disk.segments cimport Segments
from dengine._core.disk.worker cimport Worker
from dengine._core.node.core cimport Core
from dengine._core.node.snapshots cimport live_bytes
from dengine._core.raft.members cimport (LEARNER, VOTER, ConfigEntry, Members, fill_member,
                                         is_sole_voter, members_decode, slot_in)
from dengine._core.raft.messages cimport Options
from dengine._core.raft.quorum cimport Config, config_from
from dengine._core.raft.raft cimport Raft
from dengine._core.snapshot.checkpoint cimport WHOLE, Checkpoint
from dengine._core.snapshot.metadata cimport engine_decode
from dengine._core.snapshot.transfer cimport Transfer
from dengine._core.store.idempotency cimport BYTES_PER_RESULT
from dengine._core.store.state cimport JUMP, ReplicatedState
from dengine._core.store.writes cimport Writes

from os import fsdecode, fsencode

from dengine.errors import CorruptionError, FormatError, InvariantError

cdef enum:
    IDLE_US = 10000             # idle time after which the sync watermark is updated
    # WHOLE over the golden ratio, which spreads any number of nodes: 0, 0.62, 0.24, 0.86, 0.48...
    STAGGER_STEP = 159


cdef int open_meta(Meta meta, const Io *io, bytes directory, bint exists, list names,
                   object setup) except -1:
    if not exists:
        if any(n.endswith(".seg") or ".snap" in n for n in names):
            raise CorruptionError(
                f"{fsdecode(directory)}: found a log or snapshot but no `meta` file, so this "
                "node's vote is lost; nothing was changed; if the file was moved, move it back, "
                "but never use an older copy; otherwise recreate it with `dengine repair` "
                "(single-node cluster) or `dengine rejoin`")
        return meta.create(io, directory, setup.cluster, setup.node, setup.incarnation,
                           setup.boot_id, setup.strategy == MEM_FIRST)
    meta.open(io, directory)
    if meta.state.node != setup.node and not setup.from_directory:
        raise FormatError(f"{fsdecode(directory)} belongs to node {meta.state.node}, not to node "
                          f"{setup.node}; use this node's own directory")
    return 0


cdef Driver open_with(const Io *io, bytes directory, bint has_meta, list names, list snapshots,
                      object setup):
    cdef Driver driver = Driver()
    cdef Core core = driver.core
    core.io = io
    try:
        open_meta(core.meta, io, directory, has_meta, names + snapshots, setup)
        if core.meta.refusal.witness:
            raise core.meta.outdated_error(core.meta.refusal.witness)
        open_log(driver, directory, names, snapshots, setup)
    except BaseException:                       # leave no files open on failure
        core.log.close()
        core.meta.close()
        raise
    return driver


cdef RecoveredLog open_read_only(Driver driver, const Io *io, bytes directory, list names,
                                 list snapshots, object setup):
    cdef Core core = driver.core
    cdef RecoveredLog found
    core.io = io
    core.warnings = []
    core.meta.read_only = True
    open_meta(core.meta, io, directory, True, [], setup)
    found = read_log(driver, directory, names, snapshots, setup, core.warnings)
    identify(driver, found, directory, setup)
    core.warnings += found.warnings
    return found


cdef int open_log(Driver driver, bytes directory, list names, list snapshots,
                  object setup) except -1:
    """Load the snapshot and log, and build the configuration, Raft and the session from them."""
    cdef Core core = driver.core
    cdef list warnings = []
    cdef RecoveredLog found = read_log(driver, directory, names, snapshots, setup, warnings)
    identify(driver, found, directory, setup)       # may raise; nothing has been modified yet
    core.checkpoint.sync_directory()
    if found.corrupt:
        if setup.repair:                            # do not report the lost entries again
            core.meta.state.known = min(core.meta.state.known, core.log.last)
        core.meta.mark_recovering()
    core.log.activate(found)
    core.log.unshare()
    core.log.segments.begin_mapping(setup.mmap)
    core.prealloc.open_reserve()
    core.checkpoint.clean_up(core.log.segments, core.log.first())
    # Everything that recovery found is now synced.
    core.meta.begin(setup.boot_id, setup.strategy == MEM_FIRST, core.single_node)
    core.warnings = warnings + found.warnings
    if core.meta.state.recovering:
        core.warnings.append(
            "this node may have lost acknowledged writes"
            + (f" ({core.meta.recovery_reason}); " if core.meta.recovery_reason else "; ")
            + ("the revision jumps ahead" if core.single_node else
               "its vote does not count towards a majority until it has caught up"))
    core.transfer = Transfer()
    core.transfer.open(core.io, directory + b"/snapshot", snapshots, core.meta.state.cluster,
                       core.background)
    core.transfer.warnings = core.warnings
    core.flusher.open(core.io, &core.log.sync_state, IDLE_US)
    core.background.open(core.io, NULL, 0)
    driver.requests.waiting_writes = setup.waiting_writes
    driver.requests.waiting_bytes = setup.waiting_bytes
    driver.requests.waiting_reads = setup.waiting_reads
    driver.requests.retention_ms = setup.idempotency_retention_ms
    driver.requests.max_results = setup.idempotency_bytes // BYTES_PER_RESULT
    return open_state(driver, found, setup)


cdef RecoveredLog read_log(Driver driver, bytes directory, list names, list snapshots, object setup,
                           list warnings):
    cdef Core core = driver.core
    cdef Segments segments = Segments()
    cdef RecoveredLog found
    core.flusher = Worker()
    core.background = Worker()
    driver.membership.min_timeout_ms = setup.min_timeout_ms
    core.single_node = len(setup.members) == 1  # overridden by the log's configuration
    core.checkpoint = Checkpoint()
    core.checkpoint.stagger = STAGGER_STEP * (setup.node - 1) % WHOLE
    core.kv = core.checkpoint.open(core.io, directory + b"/snapshot", snapshots,
                                   core.meta.state.cluster, core.background, warnings,
                                   setup.progress)
    core.checkpoint.entries = setup.snapshot_entries
    core.checkpoint.entries_wait = setup.snapshot_entries_wait
    core.checkpoint.bytes = setup.snapshot_bytes
    core.checkpoint.shrink_bytes = setup.shrink_bytes
    core.checkpoint.shrink_us = setup.shrink_us
    driver.snapshots.keep_bytes = setup.snapshot_keep_bytes
    segments.open(core.io, directory + b"/log", core.meta.state.cluster,
                  core.meta.state.incarnation, setup.segment_bytes, core.background)
    found = recover(segments, names, &core.checkpoint.base, core.meta.state.known,
                    &core.meta.hard, setup.progress)
    core.log.open(found)
    core.prealloc = core.log.prealloc
    core.log.strategy = setup.strategy
    core.log.threshold = setup.threshold
    core.log.interval_us = setup.interval_us
    core.log.max_unflushed_us = setup.max_unflushed_us
    core.log.sync_state.hard = &core.meta.hard
    return found


cdef int identify(Driver driver, RecoveredLog found, bytes directory, object setup) except -1:
    """Load the node's configurations and session. Raise if the directory does not fit `setup`."""
    cdef Core core = driver.core
    cdef const Record *r
    cdef uint64_t index
    if core.log.last_term > core.meta.state.term and setup.repair:
        # Forgetting the vote is safe, because a sole voter needs no other votes to be elected.
        core.meta.state.term = core.log.last_term
        core.meta.state.vote = 0
        found.corrupt = True
    elif core.log.last_term > core.meta.state.term:
        raise CorruptionError(
            f"{fsdecode(directory)}: the log has term {core.log.last_term} but the `meta` file "
            f"only has term {core.meta.state.term}, so this node's vote is lost; nothing was "
            "changed; restore the newer `meta`, or recreate it with `dengine repair` (single-node "
            "cluster) or `dengine rejoin` (otherwise)")
    # A single node reuses session 0 across restarts, so it tells old writes from new by index. In a
    # cluster, sessions have distinct ids, and a truncation may reuse indexes seen at startup.
    core.writes = Writes(core.meta.state.node, core.meta.state.incarnation, setup.nonce,
                         core.log.last if core.single_node else 0, core.single_node)
    core.state = core.watchers.state = ReplicatedState(core.kv, core.writes)
    core.state.history.open(setup.history_bytes, core.kv.revision)
    if core.checkpoint.base.index:
        driver.membership.configs = [engine_decode(core.checkpoint.loaded, core.state)]
        core.checkpoint.loaded = None
    for index in found.configs:
        if not driver.membership.configs or index > driver.membership.newest().index:
            r = <const Record *>core.log.record(index)
            driver.membership.configs.append(
                ConfigEntry(index, (<const char *>r)[RECORD_HEADER:r.length]))
    if driver.membership.configs:
        core.single_node = is_single_node(driver, directory, setup.from_directory)
        core.writes.ready = core.single_node
        core.writes.after = core.log.last if core.single_node else 0
    core.is_empty = core.log.last == 0 and not core.single_node
    if ((core.single_node or not driver.membership.configs) and setup.cluster_named
            and core.meta.state.cluster != setup.cluster):
        kind = " (single-node)" if core.single_node else ""
        raise FormatError(
            f"{fsdecode(directory)} belongs to another cluster{kind}; "
            "if the cluster was restored or grown from one node, all its nodes need join = true; "
            "otherwise check cluster.name and the ids in cluster.initial_cluster, which must list "
            "only this node for a single-node cluster")
    if found.fault is not None:
        handle_lost_entries(driver, found, setup)
    if not driver.membership.configs and setup.repair:
        raise CorruptionError(f"{fsdecode(directory)}: nothing is left to recover from; nothing "
                              "was changed; restore a backup into a new directory")
    return 0


cdef int handle_lost_entries(Driver driver, RecoveredLog found, object setup) except -1:
    """Handle lost synced entries. Raise if no other voter has them, unless repairing."""
    cdef Core core = driver.core
    cdef bint sole = not core.log.shared if driver.membership.configs else core.single_node
    cdef bint inspecting = setup.repair and not setup.from_directory    # no node is started
    if sole and found.mark.shared and not inspecting:
        raise CorruptionError(
            f"{found.fault}; the entry that lists the other voters is lost too; nothing was "
            "changed; start this node with an empty directory and run `dengine member replace`")
    if sole and not setup.repair:
        raise CorruptionError(
            f"{found.fault}; nothing was changed; restore the directory from a backup, or run "
            f"`dengine {'repair' if core.single_node else 'recover'}` to continue with the "
            "intact data")
    found.warnings.append(f"{found.fault}; the log is intact up to entry {core.log.last}" + (
        "" if setup.repair else ", and the rest will be fetched from the leader"))
    return 0


cdef int open_state(Driver driver, RecoveredLog found, object setup) except -1:
    cdef Core core = driver.core
    cdef Config config
    cdef uint64_t now = core.io.now_us(core.io.ctx)
    core.state.applied = core.checkpoint.base.index
    core.checkpoint.written = (core.log.bytes_written
                               - core.log.segments.bytes_after(core.checkpoint.regular))
    core.checkpoint.base_written = (core.log.bytes_written
                                    - core.log.segments.bytes_after(core.state.applied))
    core.checkpoint.replayed = core.log.last
    core.checkpoint.peak = live_bytes(core)
    core.raft = Raft()
    open_raft(driver, found, setup, now)
    driver.committed = core.raft.commit
    driver.jump = setup.jump or JUMP
    set_initial_members(driver, setup)
    if driver.membership.configs:
        driver.membership.own_config = last_config_with_self(driver)
        driver.membership.adopt(driver.membership.configs.pop())
    elif core.single_node:
        config_from(&config, &core.members)
        core.raft.adopt(&config, 0, now)
    return 0


cdef uint64_t last_config_with_self(Driver driver) except? 0:
    """Return the index of the latest known configuration that includes this node, or 0."""
    cdef uint64_t own_config = 0
    cdef Members m
    cdef int slot
    cdef ConfigEntry config
    for config in driver.membership.configs:
        memset(&m, 0, sizeof(m))
        if members_decode(config.payload, len(config.payload), &m) == 0:
            slot = slot_in(&m, driver.core.meta.state.node)
            if slot >= 0 and m.incarnation[slot] == driver.core.meta.state.incarnation:
                own_config = config.index
    return own_config


cdef bint is_single_node(Driver driver, bytes directory, bint from_directory) except -1:
    """Return whether this node is the only member. With `from_directory`, raise if it is not."""
    cdef Core core = driver.core
    cdef Members m
    cdef bint one
    cdef bytes payload = driver.membership.newest().payload
    memset(&m, 0, sizeof(m))
    if members_decode(payload, len(payload), &m):
        raise InvariantError("the log contains a configuration that this version cannot decode")
    one = m.count == 1 and m.incarnation[0] == core.meta.state.incarnation
    core.log.shared = not is_sole_voter(&m, core.meta.state.node, core.meta.state.incarnation)
    if not from_directory:
        return one
    if not one:
        raise FormatError(
            f"{fsdecode(directory)} belongs to node {core.meta.state.node} of cluster "
            f"{core.meta.state.cluster:016x}, which has the voters "
            f"{', '.join([str(m.id[i]) for i in range(m.count)])}; its data is untouched; open it "
            "with Engine or dengine serve, using that node's configuration")
    driver.membership.min_timeout_ms = m.min_timeout_ms     # the default may have changed
    return True


cdef int open_raft(Driver driver, RecoveredLog found, object setup, uint64_t now) except -1:
    cdef Core core = driver.core
    cdef Options options
    memset(&options, 0, sizeof(options))
    options.id = core.meta.state.node
    options.seed = setup.seed
    options.heartbeat_us = setup.heartbeat_ms * 1000
    options.min_timeout_us = setup.min_timeout_ms * 1000
    options.timeout_us = setup.timeout_ms * 1000
    options.lease_us = setup.lease_ms * 1000
    options.recovering = core.meta.state.recovering
    return core.raft.open(&options, found.terms, core.meta.state.term, core.meta.state.vote,
                          max(found.commit, core.checkpoint.base.index), now)


cdef int set_initial_members(Driver driver, object setup) except -1:
    """Set the initial members from the settings. A configuration in the log overrides them."""
    cdef Core core = driver.core
    cdef uint64_t own = core.meta.state.node
    cdef int i = 0
    if not setup.from_directory:
        driver.membership.address = dict(setup.members).get(own)
    for node, address in sorted(setup.members):
        if setup.from_directory:
            node = own
        fill_member(&core.members, i, node, core.meta.state.incarnation if node == own else 0,
                    LEARNER if setup.joins and node == own else VOTER, address)
        i += 1
    core.members.count = i
    core.members.min_timeout_ms = driver.membership.min_timeout_ms
    return 0


# ------------------------------------------------------------------------------- for Python
def open_driver(files, setup) -> Driver:
    """Recover the node in an open directory and return its driver. The workers are not started."""
    return open_with(kernel_at(files), fsencode(files.path), files.stat("meta") is not None,
                     files.names("log"), files.names("snapshot"), setup)


def last_intact_index(files, setup) -> int:
    """Return the last index that a start with `setup.repair` would keep. Changes no entries."""
    cdef Driver driver = Driver()
    cdef Core core = driver.core
    try:
        open_read_only(driver, kernel_at(files), fsencode(files.path), files.names("log"),
                       files.names("snapshot"), setup)
        return core.log.last
    finally:
        core.log.close()
        core.meta.close()

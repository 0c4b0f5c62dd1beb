"""Starts a single node on a simulated disk and reports what it recovered and applied.

The recovered records are compared with those of the undamaged directory. Callers check the result.
"""
from libc.stdint cimport uint64_t
from libc.string cimport memcmp

from dengine._core.disk.record cimport Record
from dengine._core.inspect.reader cimport Reader
from dengine._core.node.driver cimport Driver
from dengine._core.node.open cimport open_with
from dengine._core.store.kv cimport KV
from dengine._core.store.results cimport Results
from dengine._core.store.state cimport ReplicatedState
from dengine._core.store.writes cimport Writes
from tests.sim.disk cimport Disk

PATH = "/node"                  # the data directory on the simulated disk

cdef enum:
    MAX_STEPS = 100             # a single voter becomes leader within this many steps
    STEP_US = 100000            # clock advance per step


def reader_of(Disk disk not None) -> Reader:
    """Return the reader that `dengine check` uses, attached to this disk."""
    cdef Reader reader = Reader()
    reader.io = &disk.io
    return reader


def names_of(Disk disk not None) -> tuple[bool, list[str], list[str]]:
    """Return the inputs of startup: whether `meta` exists, and the log and snapshot file names."""
    return "meta" in disk.names(PATH), disk.names(f"{PATH}/log"), disk.names(f"{PATH}/snapshot")


cdef class Started:
    """The state that startup recovered before writing anything, and the result of applying it."""
    cdef readonly uint64_t last         # newest entry
    cdef readonly uint64_t term         # hard state
    cdef readonly uint64_t vote
    cdef readonly bint same             # every record matches the reference
    cdef readonly uint64_t digest       # of the store, after applying all entries
    cdef readonly bint rolls            # the next record opens a segment
    cdef readonly list warnings


def start(Disk disk not None, setup, list reference not None) -> Started:
    """Open the node, elect it and apply its log, as a Store does. Startup errors propagate."""
    cdef Driver driver
    cdef Started found = Started()
    has_meta, names, snapshots = names_of(disk)
    driver = open_with(&disk.io, PATH.encode(), has_meta, names, snapshots, setup)
    try:
        found.last = driver.core.log.last
        found.term = driver.core.meta.state.term
        found.vote = driver.core.meta.state.vote
        found.warnings = driver.core.warnings
        found.rolls = driver.core.log.must_roll
        found.same = same_records(driver, reference)
        lead(driver, disk)
        found.digest = driver.core.kv.digest()
    finally:
        driver.core.log.close()
        driver.core.meta.close()
    return found


cdef bint same_records(Driver driver, list reference) except -1:
    """Compare the log with `reference` up to the end of the shorter one, ignoring padding."""
    cdef const Record *r
    cdef bytes expected
    cdef uint64_t i, last = min(driver.core.log.last, <uint64_t>len(reference))
    for i in range(driver.core.log.first(), last + 1):
        r = <const Record *>driver.core.log.record(i)
        expected = reference[i - 1]
        if r.length != <uint64_t>len(expected) or memcmp(r, <const char *>expected, r.length):
            return False
    return True


cdef int lead(Driver driver, Disk disk) except -1:
    cdef int _i
    for _i in range(MAX_STEPS):
        driver.run()
        if driver.core.failed is not None:
            raise driver.core.failed
        driver.core.flusher.run_inline()
        driver.core.prealloc.allocator.run_inline()
        driver.core.background.run_inline()
        if driver.core.may_read(0) and driver.core.state.applied == driver.core.raft.commit:
            return 0
        disk.state.clock.offset_us += STEP_US
    raise AssertionError("the node did not become leader")


def records_of(Disk disk not None, setup) -> list[bytes]:
    """Return every record of the log on this disk, without padding."""
    cdef Driver driver
    cdef const char *at
    cdef uint64_t i
    has_meta, names, snapshots = names_of(disk)
    driver = open_with(&disk.io, PATH.encode(), has_meta, names, snapshots, setup)
    found = []
    for i in range(driver.core.log.first(), driver.core.log.last + 1):
        at = driver.core.log.record(i)
        found.append(at[:(<const Record *>at).length])
    driver.core.log.close()
    driver.core.meta.close()
    return found


def digests(list records not None) -> list[int]:
    """Return the store's digest after each prefix of `records`, starting with the empty one."""
    cdef KV kv = KV()
    cdef ReplicatedState state = ReplicatedState(kv, Writes(1, 1, 1, len(records), True))
    cdef Results results = Results()
    found = [kv.digest()]
    for record in records:
        state.apply(<bytes>record, results)
        found.append(kv.digest())
    return found

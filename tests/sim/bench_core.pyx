"""State machine and consensus under puts of 16 and 64 bytes: what benchmarks/core.py times."""
from libc.stdint cimport uint64_t
from libc.string cimport memcpy

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE

from dengine._core.base.interfaces cimport Outcome, Waiter
from dengine._core.disk.record cimport ENTRY_COMMAND, Record, record_encode
from dengine._core.node.driver cimport APPLY_ENTRIES
from dengine._core.store.command cimport PUT, encode_put
from dengine._core.store.kv cimport KV
from dengine._core.store.machine cimport Machine
from dengine._core.store.results cimport Results
from dengine._core.store.writes cimport Writes
from tests.sim.cluster cimport Cluster
from tests.sim.nodes cimport SimNode

from time import perf_counter_ns

from tests.sim.store import bytes_used

cdef extern from *:
    uint64_t __builtin_bswap64(uint64_t x) nogil

cdef enum:
    RECORD = 160                # bytes of one
    NUMBER = 77                 # where in a record the key's last 8 bytes lie
    RUN = 400                   # entries between two looks of the turn at the clock


cdef class Applying:
    """A store of so many keys, put in ascending order, and a batch for it."""
    cdef Machine machine
    cdef Results results
    cdef uint64_t keys, next, random
    cdef char records[APPLY_ENTRIES * RECORD]

    def __init__(self, uint64_t keys):
        cdef bytes command = encode_put(b"account:" + bytes(8), b"v" * 64)
        cdef int i
        self.keys = keys
        self.machine = Machine(KV(), Writes(1, 1, 1, 0, True))
        self.results = Results()
        for i in range(APPLY_ENTRIES):
            record_encode(&self.records[i * RECORD], 1, 1, ENTRY_COMMAND,
                          PyBytes_AS_STRING(command), PyBytes_GET_SIZE(command), 0)
        for _ in range(0, keys, APPLY_ENTRIES):
            self.batch(False)

    def batch(self, bint random) -> float:
        """Puts 1,000 keys that are there: nanoseconds of each."""
        cdef uint64_t number, began
        cdef int i
        for i in range(APPLY_ENTRIES):
            self.next += 1
            self.random = self.random * 6364136223846793005ULL + 1442695040888963407ULL
            number = __builtin_bswap64((self.random >> 33 if random else self.next) % self.keys)
            memcpy(&self.records[i * RECORD + NUMBER], &number, sizeof(number))
            (<Record *>&self.records[i * RECORD]).index = self.machine.applied + i + 1
        began = perf_counter_ns()
        for i in range(0, APPLY_ENTRIES, RUN):
            self.machine.apply_all(&self.records[i * RECORD], min(RUN, APPLY_ENTRIES - i), RUN,
                                   self.results)
        return (<uint64_t>perf_counter_ns() - began) / <double>APPLY_ENTRIES

    def bytes_per_key(self) -> float:
        return bytes_used(self.machine.kv) / self.keys


cdef class Put(Waiter):
    cdef Pipeline owner

    cdef int done(self, const Outcome *outcome) except -1:
        self.owner.done += outcome.status == 0
        return 0


cdef class Pipeline(Cluster):
    """Nodes whose network and disks are memory; nobody looks at what they do."""
    cdef readonly uint64_t done

    def __init__(self, int nodes=3, int strategy=1):
        super().__init__(1, nodes, strategy)
        self.be_steady()
        self.start()
        if not self.run_until(self.settled, 30_000_000):
            raise AssertionError("no leader")
        self.checks.blind = True

    def batch(self, int n) -> float:
        """Writes n keys: nanoseconds of each on each node, until it is applied everywhere."""
        cdef SimNode leader = <SimNode>self.nodes[self.leader()]
        cdef uint64_t began, i
        cdef Put put
        cdef list puts = []
        for i in range(<uint64_t>n):
            put = Put()
            put.owner = self
            put.op = PUT
            put.deadline_us = <uint64_t>-1
            put.command = encode_put(b"account:%08d" % i, b"v" * 64)
            puts.append(put)
        i = self.done + n
        began = perf_counter_ns()
        for put in puts:
            leader.driver.submit(put)
        if not self.run_until(lambda: self.done == i and self.even(), 10_000_000):
            raise AssertionError(f"{i - self.done} of {n} writes were not answered")
        return (<uint64_t>perf_counter_ns() - began) / <double>(n * len(self.nodes))

    def even(self) -> bool:
        """Have all applied all?"""
        cdef SimNode node
        for node in self.nodes:
            if node.driver.core.machine.applied != (<SimNode>self.nodes[0]).driver.core.log.last:
                return False
        return True

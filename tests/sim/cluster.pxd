# The simulated cluster as tests use it: clients that submit requests, and views of the nodes.
from libc.stdint cimport uint64_t

from dengine._core.base.interfaces cimport STATUSES, Item, Waiter
from dengine._core.node.driver cimport Driver
from tests.sim.admin cimport AdminCluster


cdef class Client(Waiter):
    # One request and its outcome.
    cdef readonly int node
    cdef readonly object key_text           # bytes
    cdef readonly object value              # the bytes written or read
    cdef readonly list changes              # batch: (key, value); None deletes the key
    cdef readonly tuple arguments           # transaction: its comparisons and operations
    cdef readonly bytes body                # transaction: those encoded, as in the log
    cdef readonly object result             # transaction: the caller's result; None: no response
    cdef readonly int compare               # Compare of a conditional write
    cdef readonly uint64_t against          # the revision that it compares with
    cdef readonly bint repeated             # retried, so another attempt may have been applied
    cdef readonly int kind                  # Op
    cdef readonly bint keyed                # has an Idempotency-Key or a client session
    cdef readonly int rule                  # Policy of a read
    cdef readonly int status                # -1: pending
    cdef readonly uint64_t revision
    cdef readonly uint64_t number           # Outcome.number
    cdef readonly list there                # renewal: the leases that still exist
    cdef readonly uint64_t floor            # highest revision that any client saw before it began
    cdef readonly uint64_t began_us
    cdef readonly uint64_t ended_us
    cdef Cluster cluster
    cdef Session session                    # None if a test submitted it directly


cdef class Session:
    # A closed-loop client: one request at a time, to varying nodes.
    cdef Cluster cluster
    cdef int number
    cdef int node
    cdef Client current
    cdef uint64_t sequence                  # of its latest write in a client session

    cdef int send_next(self) except -1
    cdef Client batch(self, uint64_t timeout_us)
    cdef Client transaction(self, uint64_t timeout_us)
    cdef list steps(self, int most, bint nested)
    cdef int retry(self, Client x) except -1
    cdef Client copy(self, Client x, int node)
    cdef int on_response(self, Client c) except -1


cdef class Cluster(AdminCluster):
    cdef readonly list clients              # in order of submission
    cdef readonly uint64_t seen             # newest revision that any client saw
    cdef public uint64_t until_us           # sessions send no requests after this time
    cdef public uint64_t think_us           # mean time between a response and the next request
    cdef public int keys
    cdef public int write_percent           # of requests
    cdef public int batch_percent           # of writes: batches
    cdef public int txn_percent             # of the other writes: transactions
    cdef public int keyed_percent           # of writes: with an Idempotency-Key
    cdef public int session_percent         # of the other writes: in a client session
    cdef public bint touches                # transactions may touch keys
    cdef public bint large                  # some values have hundreds of KiB
    cdef uint64_t writes
    cdef uint64_t keys_used
    cdef dict revisions                     # key -> last revision seen
    cdef list sessions
    cdef uint64_t responses[STATUSES]       # counts by Status

    cdef Client new_client(self, int node, bytes key, int op, int policy, uint64_t timeout_us)
    cdef Client submit(self, Client c)
    cdef bint is_member(self, Driver top, int i) except -1
    cdef bint up_to_date(self, Driver driver, Driver top) except -1

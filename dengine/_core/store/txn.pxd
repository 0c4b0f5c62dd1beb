# Applies a transaction: selects a branch, checks the limits, and runs the operations.
#
# All comparisons, including nested ones, and all limits are evaluated before anything changes, so a
# transaction is either rejected or applied in full. The caller supplies the function that changes
# a key. txn_codec.pxd describes the encoding.
#
# Limits are first checked with a cheap estimate, which is final below cluster version 3. From
# version 3 on, if the estimate rejects or may be too low, a dry run on a private tree copy decides.
cimport cython
from libc.stdint cimport uint8_t, uint32_t, uint64_t

from dengine._core.base.fields cimport Reader
from dengine._core.base.interfaces cimport MAX_COMMAND, Item, Outcome, Waiter
from dengine._core.store.command cimport Command
from dengine._core.store.kv cimport KV
from dengine._core.store.tree cimport Node
from dengine._core.store.txn_codec cimport MAX_OPERATIONS, Comparison, Operation

cdef enum:                      # limits per transaction, which every node applies in one step
    MAX_CHANGED_KEYS = 10000
    MAX_SCANNED_KEYS = 100000   # keys read in ranges
    V2_RESULT_BYTES = 16 << 20      # bytes read, below cluster version 3
    V3_RESULT_BYTES = 2 * MAX_COMMAND       # the largest value, before and after it is replaced

# Apply one change to a key. Return False for a delete of a missing key.
ctypedef bint (*Change)(object state, const Command *c) except -1
# Return whether the lease exists and has capacity for `keys` more keys.
ctypedef bint (*HasLease)(object state, uint64_t id, uint64_t keys) noexcept


@cython.final
cdef class Txn:
    cdef KV kv                  # set only during `run`
    cdef object state           # passed to the two callbacks; set only during `run`
    cdef Change change
    cdef HasLease has_lease
    cdef list results           # one per operation, or None if nothing waits for them
    cdef uint64_t scanned
    cdef uint64_t puts          # operations that may add a key
    cdef uint64_t attaching     # puts that may attach a key to a lease
    cdef uint64_t changes       # keys that may change
    cdef uint64_t written       # bytes that may be written
    cdef uint64_t result_bytes  # bytes that may be returned
    cdef uint64_t max_result_bytes      # depends on the cluster version; set before `run`
    cdef uint64_t found         # the actual value in the failed comparison
    cdef uint64_t number        # index of that comparison, else the last operation's count
    cdef uint64_t before        # the revision before the transaction
    cdef bint has_locks         # lock keys exist and are protected; set before `run`
    cdef bint adds              # contains an ADD
    cdef bint removes           # an earlier operation may have deleted a key
    cdef bint uncertain         # `result_bytes` may be too low: deletes shifted a limited range
    cdef bint exact             # a dry run is in progress
    cdef Node *root             # the tree being estimated: the store's, or the dry run's reference
    cdef bint changed
    cdef uint32_t nested_count
    cdef uint8_t nested_succeeded[MAX_OPERATIONS]   # whether each nested one's comparisons hold

    # `want_results`: a caller on this node is waiting for the operations' results.
    cdef int run(self, object state, Change change, HasLease has_lease, KV kv, const Command *c,
                 bint want_results, Outcome *out) except -1
    cdef int move_results(self, Waiter waiter) except -1
    cdef int reset(self) noexcept
    # private
    cdef bint holds_all(self, Reader r) noexcept
    cdef bint holds(self, const Comparison *c) noexcept
    cdef bint holds_for_all(self, const Comparison *c) noexcept
    cdef int validate(self, Reader operations) except -1
    cdef int dry_run(self, Reader operations, uint64_t scanned) except -1
    cdef int estimate(self, Reader r) except -1
    cdef int estimate_put(self, const Operation *op) except -1
    cdef const Item *find(self, const Operation *op) noexcept
    cdef bint is_protected(self, const Item *item) noexcept
    cdef bint can_attach(self, const Operation *op) noexcept
    cdef int estimate_range(self, const Operation *op) except -1
    cdef int run_operations(self, Reader r, list results) except -1
    cdef object run_operation(self, const Operation *op, bint want_results)
    cdef object add(self, const Operation *op)
    cdef bint touch(self, const Operation *op) except -1
    cdef uint64_t clear(self, const Operation *op) except? 0
    cdef bint apply_change(self, const Command *c) except -1


# See txn.pyi.
cpdef bint is_read_only(bytes command) noexcept
cpdef tuple evaluate(KV kv, bytes command)

# A transaction while it is applied: which of its branches is taken, whether that may be done at
# all, and what each step gives.
#
# Everything is decided on the state before it: comparisons, those of nested ones too, and limits.
# So it is refused whole or done whole. It knows the store and what steps.pxd says; how one key is
# changed, and what belongs to that, is given to it.
#
# Limits are first checked on a cheap estimate, which is final below cluster level 3. From level 3
# on, where the estimate refuses or may be too low, a dry run on a private copy of the tree decides.
cimport cython
from libc.stdint cimport uint8_t, uint32_t, uint64_t

from dengine._core.base.interfaces cimport MAX_COMMAND, Item, Outcome, Waiter
from dengine._core.base.fields cimport Reader
from dengine._core.store.command cimport Command
from dengine._core.store.kv cimport KV
from dengine._core.store.txn_codec cimport MAX_STEPS, Comparison, Step
from dengine._core.store.tree cimport Node

cdef enum:                      # of one transaction: every node applies it at the same moment
    MOST_CHANGED = 10000        # keys
    MOST_WALKED = 100000        # keys of ranges that it reads
    LEVEL2_GIVEN = 16 << 20     # bytes of what it reads, below cluster level 3
    LEVEL3_GIVEN = 2 * MAX_COMMAND      # the largest value, before and after it is replaced

# Makes one change of a key; False: there was nothing to delete.
ctypedef bint (*Change)(object state, const Command *c) except -1
# Is there such a lease, with room for so many more keys?
ctypedef bint (*HasLease)(object state, uint64_t id, uint64_t keys) noexcept


@cython.final
cdef class Txn:
    cdef KV kv                  # while it is applied
    cdef object state           # likewise
    cdef Change change
    cdef HasLease has_lease
    cdef list results           # what each step gave, where somebody waits for it; else None
    cdef uint64_t walked
    cdef uint64_t puts          # steps that may add a key
    cdef uint64_t joining       # puts of keys that may come to a lease
    cdef uint64_t changes       # keys that it may change
    cdef uint64_t written       # bytes of values in them
    cdef uint64_t given         # bytes that it may give
    cdef uint64_t most_given    # the limit for that, by the cluster level; set before `run`
    cdef uint64_t found         # by the comparison that failed
    cdef uint64_t number        # its place or, where all hold, what the last step counted
    cdef uint64_t before        # the revision
    cdef bint has_locks         # keys of locks exist and are protected; set before `run`
    cdef bint adds              # to some number
    cdef bint removes           # a step so far may have deleted a key
    cdef bint uncertain         # `given` may be too low: deletions moved a range that has a limit
    cdef bint exact             # a dry run is under way
    cdef Node *root             # that is weighed: the store's, or the dry run's own reference
    cdef bint changed
    cdef uint32_t nests
    cdef uint8_t chosen[MAX_STEPS]      # of each nested one: do its comparisons hold?

    # `wanted`: somebody waits for what the steps give.
    cdef int run(self, object state, Change change, HasLease has_lease, KV kv, const Command *c,
                 bint wanted, Outcome *out) except -1
    cdef int tell(self, Waiter waiter) except -1
    cdef int forget(self) noexcept
    # private
    cdef bint holds_all(self, Reader r) noexcept
    cdef bint holds(self, const Comparison *c) noexcept
    cdef bint holds_for_all(self, const Comparison *c) noexcept
    cdef int refusal(self, Reader steps) except -1
    cdef int dry_run(self, Reader steps, uint64_t walked) except -1
    cdef int weigh(self, Reader r) except -1
    cdef int weigh_put(self, const Step *s) except -1
    cdef const Item *find(self, const Step *s) noexcept
    cdef bint protects(self, const Item *item) noexcept
    cdef bint can_join(self, const Step *s) noexcept
    cdef int weigh_range(self, const Step *s) except -1
    cdef int perform(self, Reader r, list results) except -1
    cdef object do_step(self, const Step *s, bint wanted)
    cdef object add(self, const Step *s)
    cdef uint64_t clear(self, const Step *s) except? 0
    cdef bint make(self, const Command *c) except -1

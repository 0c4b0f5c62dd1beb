# Integer parsing and overflow checks for the ADD operation of transactions.
#
# The value that an ADD reads depends on earlier operations, and a transaction is all or nothing.
# So a transaction with an ADD is simulated in a dict before any change is applied.
cimport cython
from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t

from dengine._core.base.fields cimport Reader
from dengine._core.base.interfaces cimport Item
from dengine._core.store.kv cimport KV
from dengine._core.store.txn_codec cimport Operation

cdef enum:
    DIGITS = 24                 # buffer size for a number as text, with sign and terminator

# Add the operand of an ADD to the decimal number in `text` (NULL counts as 0). Return False if the
# text is not an integer or the sum overflows 64 bits.
cdef bint add_up(const char *text, size_t size, const Operation *op, int64_t *sum) noexcept
# The same for the value of an item, or for NULL if the key is missing.
cdef bint add_to_item(const Item *item, const Operation *op, int64_t *sum) noexcept


@cython.final
cdef class AddValidator:
    cdef KV kv                  # the state before the transaction
    cdef dict values            # keys changed so far; None: deleted
    cdef const uint8_t *nested_succeeded    # see Txn
    cdef uint32_t nested_count
    cdef uint64_t scan_budget   # keys that may still be scanned

    # Simulate the operations. Return 0, NO_NUMBER or TOO_MUCH.
    cdef int check(self, Reader operations) except -1
    # private
    cdef bint add(self, const Operation *op) except -1
    cdef int clear(self, const Operation *op) except -1

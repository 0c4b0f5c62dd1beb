# The numbers that transactions add to: which text is one, and whether each sum will be one.
#
# What an ADD finds depends on the steps before it, and a transaction is refused whole or done
# whole. So the changes of one that adds are foreseen in a dict before the first is made.
cimport cython
from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t

from dengine._core.base.fields cimport Reader
from dengine._core.store.kv cimport KV
from dengine._core.store.txn_codec cimport Step

cdef enum:
    DIGITS = 24                 # of a number as text, with its sign and end

# Adds what an ADD says to the number in a text; NULL: there is none, it counts as 0. False: the
# text is no whole number, or the sum has more than 64 bits.
cdef bint add_up(const char *text, size_t size, const Step *s, int64_t *sum) noexcept


@cython.final
cdef class Foresight:
    cdef KV kv                  # before the transaction
    cdef dict values            # of the keys that it has changed so far; None: the key went
    cdef const uint8_t *chosen  # as Txn has it
    cdef uint32_t nests
    cdef uint64_t left          # keys that may still be walked

    # 0, NO_NUMBER or TOO_MUCH.
    cdef int look(self, Reader steps) except -1
    # private
    cdef bint add(self, const Step *s) except -1
    cdef int clear(self, const Step *s) except -1

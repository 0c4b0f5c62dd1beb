# The term of every log index, run-length encoded. Terms never decrease, so a few runs cover
# millions of entries.
from libc.stdint cimport uint64_t


cdef class Terms:
    cdef readonly uint64_t base         # index before the first entry (0, or the last compacted)
    cdef readonly uint64_t base_term
    cdef readonly uint64_t last         # last index; base when empty
    cdef uint64_t *start                # first index of each run, ascending
    cdef uint64_t *term                 # ascending
    cdef size_t count
    cdef size_t capacity

    cdef int append(self, uint64_t term, uint64_t n) except -1      # append n entries of `term`
    # Drop the entries up to and including `to` after compaction.
    cdef int compact(self, uint64_t to) except -1
    cdef int cut(self, uint64_t to) except -1                       # truncate entries above `to`
    # Return the term of `index`, or 0 if it is outside [base, last].
    cdef uint64_t at(self, uint64_t index) noexcept
    cdef uint64_t last_term(self) noexcept
    # Return the largest index <= `index` whose term is <= `term`: the last possible match.
    cdef uint64_t agree(self, uint64_t index, uint64_t term) noexcept
    # Return the last index of `runs` consecutive runs, starting with the one that contains `index`.
    cdef uint64_t runs_end(self, uint64_t index, size_t runs) noexcept
    cdef size_t find(self, uint64_t index) noexcept

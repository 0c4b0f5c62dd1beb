# Who may ask over HTTP, as all nodes know it: each token by its name, with a record that says what
# it may do. The core keeps the records and does not read them (dengine/_security/tokens.py makes them).
cimport cython
from libc.stdint cimport uint8_t, uint64_t

cdef enum Way:                  # of a change; the record of one that goes is empty
    MAKE = 0                    # there must be no such token, or this very one
    REPLACE = 1                 # there must be one
    SWAP = 2                    # level 3: the record follows the digest of the one that it replaces

cdef enum:
    MAX_NAME = 64               # bytes
    MAX_TOKEN = 4096            # bytes of a record
    TOKEN_DIGEST = 16           # bytes


@cython.final
cdef class Tokens:
    cdef readonly dict records  # by name, both bytes; never changed in place, so it may be kept
    cdef readonly size_t size   # bytes of all of them

    # Returns OK, CONFLICT or MISSING; nothing is changed but with OK.
    cdef int change(self, uint8_t way, bytes name, bytes record) except -1
    # As a snapshot has them: for each u32 + name, u32 + record, in the order of their names.
    cdef bytes encode(self)


# Identifies a record in a SWAP.
cdef bytes digest_of(bytes record)
# What the pieces of a snapshot say. FormatError.
cdef Tokens tokens_from(list pieces)

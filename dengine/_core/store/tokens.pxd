# The replicated table of access tokens: each name maps to a record of its permissions. Records are
# opaque to the core; dengine/_security/tokens.py creates and reads them.
cimport cython
from libc.stdint cimport uint8_t

cdef enum TokenMode:            # how to change a token; an empty record deletes it
    CREATE = 0                  # the token must not exist, or must be identical
    REPLACE = 1                 # the token must exist
    SWAP = 2                    # the old record's digest precedes the new one

cdef enum:
    MAX_NAME = 64               # bytes
    MAX_TOKEN = 4096            # bytes per record
    TOKEN_DIGEST = 16           # bytes


@cython.final
cdef class Tokens:
    cdef readonly dict records  # name -> record, both bytes; copy-on-write, so safe to keep
    cdef readonly size_t size   # total bytes of the records

    # Return OK, or CONFLICT or MISSING without changing anything.
    cdef int change(self, uint8_t mode, bytes name, bytes record) except -1
    # Encode for a snapshot: u32 + name, u32 + record for each token, sorted by name.
    cdef bytes encode(self)


# Return the digest that identifies a record in a SWAP.
cdef bytes digest_of(bytes record)
# Rebuild the table from the pieces in a snapshot. Raises FormatError.
cdef Tokens tokens_from(list pieces)

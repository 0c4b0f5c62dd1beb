# BLAKE2b (RFC 7693). Implemented here because hashlib rejects it in FIPS 140 mode, and all nodes
# of a cluster must use the same hash.

# Return a digest of `size` bytes (1 to 64). A shorter digest is not a prefix of a longer one.
cdef bytes digest(bytes data, size_t size)

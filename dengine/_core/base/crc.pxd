# CRC-32C (Castagnoli), hardware-accelerated if the CPU supports it (detected at import).
from libc.stdint cimport uint32_t

# Return the checksum of n bytes at p, continuing from `seed` (0 to start a chain):
# crc32c(b, crc32c(a, 0)) equals the checksum of a + b.
cdef uint32_t crc32c(const void *p, size_t n, uint32_t seed) noexcept nogil

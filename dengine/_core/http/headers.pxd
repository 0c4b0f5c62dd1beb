# Parsers for structured request headers. Except for is_valid_host, they are called only when the
# header is present.
from libc.stdint cimport uint64_t

# Return whether this is a valid Host header (RFC 9110, 7.2): a name or address and optional port.
cdef bint is_valid_host(const char *p, size_t n) noexcept nogil

# Return whether the Accept header prefers this `application` type to JSON.
cpdef bint prefers(bytes accept, bytes wanted) except -1

# Evaluate If-Match and If-None-Match (None if absent) for a read of a key last modified at
# `revision`. Return the Problem to respond with, or NONE to send the value.
cdef int check_preconditions(bytes match, bytes none_match, uint64_t revision, bint raw) except -1

# Return the revision named by a write's If-Match, or 0 unless all its ETags name the same one.
cdef uint64_t if_match_revision(bytes match) except? 0

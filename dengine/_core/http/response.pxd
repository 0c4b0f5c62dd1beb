# Serializes responses: status lines, headers, values as JSON, and problem documents.
cimport cython
from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.stdint cimport uint8_t, uint64_t
from libc.string cimport memcpy, strlen

from dengine._core.base.interfaces cimport Item, likely, unlikely

# Error responses, one per row of the table in dengine/_model/outcomes.py. NONE means 200.
cpdef enum Problem:
    NONE = 0
    BAD_REQUEST
    BAD_HOST
    BAD_FRAMING
    BAD_VERSION
    NO_UPGRADE
    BAD_TARGET
    BAD_QUERY
    BAD_JSON
    BAD_CONDITION
    EMPTY_KEY
    BAD_IDEMPOTENCY
    NO_EXPECTATION
    NOT_FOUND
    NO_CHECK
    NO_KEY
    METHOD_KV
    METHOD_KEY
    METHOD_HEALTH
    METHOD_ADMIN
    TIMED_OUT
    CONFLICTED
    BODY_TOO_LARGE
    KEY_TOO_LARGE
    VALUE_TOO_LARGE
    LINE_TOO_LONG
    HEADERS_TOO_LARGE
    PROPOSED_NOTHING
    NO_LEADER
    HAS_STOPPED
    TOO_MANY_CONNECTIONS
    OUTCOME_UNKNOWN
    DISK_FULL
    KEY_REUSED
    NO_MORE_KEYS
    TOO_BUSY
    NOT_CHANGED                 # 304; not an error
    PART_OF_VALUE
    CODED_BODY
    BAD_ORIGIN
    TOO_MANY_WATCHES
    NO_TOKEN
    FORBIDDEN
    OTHER_CLUSTER
    FIRST_UNNAMED               # first number for outcomes that are reached only through a Status
    PROBLEMS = 64               # capacity of the tables

cdef enum Persistence:          # the Connection header of a response
    OMITTED = 0                 # HTTP/1.1, stays open
    CLOSE = 1
    KEEP_ALIVE = 2              # HTTP/1.0, stays open

ctypedef struct Shape:
    uint8_t persistence
    uint8_t head_only           # response to HEAD: no body
    uint8_t raw                 # send the value as application/octet-stream instead of JSON
    const char *cluster         # the Dengine-Cluster header, which the server owns; NULL: none

ctypedef struct Out:
    # A growable buffer, empty when zeroed. The owner frees `data`.
    char *data
    size_t size                 # bytes in use
    size_t capacity             # bytes

cdef int grow(Out *out, size_t n) except -1

cdef inline int put(Out *out, const char *p, size_t n) except -1:
    if unlikely(out.capacity - out.size < n):
        grow(out, n)
    memcpy(out.data + out.size, p, n)
    out.size += n
    return 0

cdef inline int put_c(Out *out, const char *text) except -1:
    return put(out, text, strlen(text))

cdef inline bytes pop_since(Out *out, size_t before):
    # Remove and return the bytes written since offset `before`.
    cdef bytes response = PyBytes_FromStringAndSize(out.data + before, out.size - before)
    out.size = before
    return response

cdef enum:
    LARGE = 64 << 10            # bytes; larger values are written in pieces as the client reads
    PIECE = 64 << 10            # approximate bytes per piece

cdef enum Coding:               # how a value is encoded in the body
    AS_BYTES = 0
    AS_TEXT = 1                 # needs no escaping
    AS_ESCAPED = 2
    AS_BASE64 = 3


@cython.final
cdef class LargeResponse:
    # A response with a large value. Holds a reference to the item and copies one piece at a time.
    cdef Item *item
    cdef uint64_t revision      # store revision
    cdef uint8_t coding
    cdef bint started           # the head has been written
    cdef size_t at              # bytes of the value written so far

    # Write the next piece. Return whether more remains.
    cdef bint put_next(self, Out *out, Shape shape) except -1


cdef LargeResponse large(const Item *item, uint64_t revision)

# Write the response for an operation that completed with `status`. Return the Problem.
cdef int put_outcome(Out *out, Shape shape, uint8_t op, int status, uint64_t revision,
                     const Item *item) except -1
# `revision` is the key's for CONFLICTED, the store's for NO_KEY, and otherwise 0.
cdef int put_problem(Out *out, Shape shape, int problem, uint64_t revision) except -1
# Write a problem with a custom detail, given without its final period.
cdef int put_detailed(Out *out, Shape shape, int problem, str detail, str cause=*) except -1
# Write a problem in another protocol's format: translate(status, detail) -> (status, JSON body).
cdef int put_translated(Out *out, Shape shape, int problem, str detail, object translate) except -1
# Write the problem for `status`, with the node's explanation `what`. Return the Problem.
cdef int put_explained(Out *out, Shape shape, int status, str what, str cause=*) except -1
# Write a 304 for a read whose If-None-Match matches this revision and representation.
cdef int put_not_modified(Out *out, Shape shape, const Item *item, uint64_t revision) except -1
# Write a list item as a JSON object: key, revision and, if `with_value` is set, the value.
cdef int put_item(Out *out, const Item *item, bint with_value) except -1
# Write a JSON string field. Data that is not UTF-8 is base64-encoded and the name gets the suffix
# _base64. `name` includes the preceding punctuation but not its closing quote.
cdef int put_field(Out *out, const char *name, const char *p, size_t n) except -1
cdef int put_number(Out *out, uint64_t n) except -1         # decimal; returns the number of digits
# Update the cached Date header. Called about once a second.
cpdef int refresh_date() except -1

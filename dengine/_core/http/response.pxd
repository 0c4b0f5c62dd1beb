# Bytes of answers: heads, JSON of values, problems. Knows no connection and no request.
cimport cython
from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.stdint cimport uint8_t, uint64_t
from libc.string cimport memcpy

from dengine._core.base.interfaces cimport Item, likely, unlikely

# What went wrong, a row each of the table in dengine/_model/outcomes.py; NONE: 200.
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
    NOT_CHANGED                 # not a problem: the client has this value already
    PART_OF_VALUE
    CODED_BODY
    BAD_ORIGIN
    TOO_MANY_WATCHES
    NO_TOKEN
    FORBIDDEN
    NAMELESS                    # from here on: rows of outcomes that only a Status leads to
    PROBLEMS = 64               # no more than these

cdef enum Persistence:          # what the answer says of the connection
    UNSAID = 0                  # HTTP/1.1, stays open
    CLOSE = 1
    KEEP_ALIVE = 2              # HTTP/1.0, stays open

ctypedef struct Shape:
    uint8_t persistence
    bint bare                   # HEAD: no body
    bint raw                    # a value as application/octet-stream, not as JSON

ctypedef struct Out:
    # A growing buffer. Zeroed: empty. Whoever holds it frees `data`.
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

cdef inline bytes cut(Out *out, size_t before):
    # What was put since `before` is taken back out.
    cdef bytes answer = PyBytes_FromStringAndSize(out.data + before, out.size - before)
    out.size = before
    return answer

cdef enum:
    LARGE = 64 << 10            # bytes of a value that is written in pieces, as its client takes it
    PIECE = 64 << 10            # bytes of such a piece, about

cdef enum Coding:               # how the bytes of a value become those of the body
    AS_BYTES = 0
    AS_TEXT = 1                 # nothing needs an escape
    AS_ESCAPED = 2
    AS_BASE64 = 3


@cython.final
cdef class Large:
    # The answer with a large value. It holds the value, and copies of it a piece only.
    cdef Item *item
    cdef uint64_t revision      # of the store
    cdef uint8_t coding
    cdef bint begun             # the head was put
    cdef size_t at              # bytes of the value that were put

    # Puts the next piece; returns whether there is more.
    cdef bint put_next(self, Out *out, Shape shape) except -1


cdef Large large(const Item *item, uint64_t revision)

# The answer to a Waiter of this op that is told this; returns the Problem.
cdef int put_outcome(Out *out, Shape shape, uint8_t op, int status, uint64_t revision,
                     const Item *item) except -1
# revision: CONFLICTED the key's, NO_KEY the store's, else 0.
cdef int put_problem(Out *out, Shape shape, int problem, uint64_t revision) except -1
# The same with a detail of its own: what happened and what to do, without a full stop at the end.
cdef int put_detailed(Out *out, Shape shape, int problem, str detail) except -1
# The same in another protocol: reword(status, detail) returns its status and its JSON body.
cdef int put_reworded(Out *out, Shape shape, int problem, str detail, object reword) except -1
# To a Waiter that is told this, with what happened in the words of its node; returns the Problem.
cdef int put_told(Out *out, Shape shape, int status, str what) except -1
# To a read with If-None-Match: the client has this version, of this representation.
cdef int put_not_changed(Out *out, Shape shape, const Item *item, uint64_t revision) except -1
# One item of a list as a JSON object: its key, its revision and, if it is `whole`, its value.
cdef int put_item(Out *out, const Item *item, bint whole) except -1
# A field of JSON: in base64 where it is not UTF-8, as its name says then. `name`: all that stands
# before it, and the name without its end.
cdef int put_field(Out *out, const char *name, const char *p, size_t n) except -1
cdef int put_number(Out *out, uint64_t n) except -1         # in decimal; how many digits
# Called about once a second: the Date of all answers.
cpdef int refresh_date() except -1

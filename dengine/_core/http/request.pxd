# From bytes to one request at a time, within limits. Knows no answers and no store.
cimport cython
from libc.stdint cimport uint8_t, uint32_t, uint64_t

from dengine._core.http.access cimport Asker
from dengine._core.http.response cimport Shape

cdef enum Kind:                 # what the counters tell apart
    OTHER = 0
    GET_KEY = 1                 # HEAD too
    POST_KEY = 2
    PUT_KEY = 3
    DELETE_KEY = 4
    KINDS = 5

cdef enum Phase:                # of a connection's input
    IDLE = 0                    # between requests
    HEAD = 1                    # a request line or headers have begun
    BODY = 2
    ENDED = 3                   # nothing more is parsed
    LEAVING = 4                 # all answers are written: the peer closes, or the sweep does

cdef enum Condition:
    UNCONDITIONAL = 0
    IF_REVISION = 1             # the key's mod_revision equals `revision`; 0: it does not exist
    IF_EXISTS = 2

ctypedef struct Request:
    # One request as far as it was read. Zeroed at its first byte.
    uint8_t kind
    uint8_t policy              # of a GET
    uint8_t condition
    uint8_t problem             # to be answered instead, once the whole request is read; 0: none
    uint8_t refusal             # what `authorise` said; it goes before what is wrong in the request
    bint handled                # by a handler in Python: `respond`
    bint fenced                 # a write that names a lock
    uint64_t revision           # of the condition
    Shape shape                 # of the answer
    # counted as they come
    uint32_t line_bytes         # of the target
    uint32_t headers
    uint32_t header_bytes
    # what was said, checked when the head is complete
    bint length_said            # Content-Length; the parser refuses a second one
    bint chunked                # Transfer-Encoding, exactly chunked
    bint coded                  # Transfer-Encoding, anything else
    bint connection_said
    bint upgrade_said
    uint32_t keyed              # Idempotency-Key, how often
    bint expects                # 100-continue
    bint partial                # Content-Range
    bint compressed             # Content-Encoding, anything but identity
    uint64_t length             # bytes of the body, as announced

ctypedef struct Limits:
    # Of one request. Counted here, as it comes: the parser has none.
    uint32_t line_bytes         # of the target
    uint32_t header_bytes       # names, values and four bytes for each
    uint32_t headers
    size_t body_bytes
    size_t waiting_bytes        # of all bodies that are not complete
    size_t key_bytes
    size_t value_bytes
    uint8_t policy              # of a GET that names none
    bint last                   # each request is its connection's last, as where the server drains
    bint keys                   # /kv is served here, by compiled code
    bint traced                 # of each request `head` is kept

# A command under an Idempotency-Key.
cdef bytes under(bytes idempotency, bytes command)


cdef class Listener:
    # Whom a reader tells: the whole request is read; its body may be sent now.
    cdef int asked(self) except -1
    cdef int proceed(self) except -1


@cython.final
cdef class RequestReader:
    # set by its owner
    cdef Listener listener
    cdef const Limits *limits
    cdef size_t *arriving       # bytes of all bodies that are not complete
    cdef object parser          # httptools.HttpRequestParser; it holds bound methods of this object
    cdef object feed            # parser.feed_data
    cdef object get_method      # parser.get_method
    cdef Request request        # as far as it was read
    cdef bytes target
    cdef bytes key              # None: of a POST, or there is a problem
    cdef bytes idempotency      # of a write: its Idempotency-Key; None
    # headers that are rare, None where they are not there; `kept`: one of them is
    cdef bint kept
    cdef bytes accept
    cdef bytes match            # If-Match
    cdef bytes none_match
    cdef dict more              # what the query of a write says; None: it has none
    cdef str detail             # of request.problem; None: as the table has it
    cdef list fields            # all headers, (name, value), where a handler may want them
    # (nanoseconds since 1970 when it was complete, method, target, fields); None: it is not traced
    cdef tuple head
    cdef object respond         # what `find` gave
    cdef Asker asker            # set by its owner; `hosts` is of this request
    # Set by its owner, may be None. find(method, target, fields) gives what answers a request
    # that compiled code does not serve: a coroutine function of its Reply; None: nothing does.
    cdef object find
    cdef object body            # None; bytes when it came in one piece, else bytearray
    cdef size_t body_bytes
    cdef uint8_t phase
    cdef uint8_t fault          # Problem that stopped the parser; 0: none
    cdef uint32_t events        # callbacks of the parser, modulo 2^32
    cdef size_t quiet           # bytes since the newest: what the parser may be hoarding
    cdef bint switches          # the parser takes what follows for another protocol

    cdef int open(self) except -1
    cdef int close(self) except -1
    # Parses n bytes; returns a Problem after which nothing more can be parsed, or 0.
    cdef int take(self, object data, size_t n) except -1
    cdef int stay(self) except -1
    cdef void forget_body(self) noexcept
    # No more requests: what was begun is forgotten, the answer given now closes the connection.
    cdef int end(self, int problem) except -1
    # The command that the write just read asks for; None: request.problem says why not.
    cdef bytes command(self)
    cdef bytes script(self, bytes key, bytes value, object post)
    cdef int keep(self, int what, bytes value) except -1
    cdef int keep_fields(self) except -1
    cdef int look_at_rights(self) except -1
    cdef int take_more(self, bytes query) except -1
    cdef int explain(self, int problem, object error) except -1
    cdef int check_sizes(self, size_t key_size, size_t value_size) except -1
    cdef str exceeded(self, int problem)
    cdef int weigh_head(self) except -1
    cdef int look_up(self, bytes method, uint8_t expectation) except -1
    cdef int forget_head(self) except -1
    cdef int head_fault(self, bint stays, bytes method) except -1

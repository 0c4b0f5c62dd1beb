# Parses bytes into requests, one at a time, and enforces size limits.
cimport cython
from libc.stdint cimport uint8_t, uint32_t, uint64_t

from dengine._core.http.access cimport Authorizer
from dengine._core.http.cluster cimport ClusterName
from dengine._core.http.response cimport Shape

cdef enum Kind:                 # request types, as counted in the metrics
    OTHER = 0
    GET_KEY = 1                 # includes HEAD
    POST_KEY = 2
    PUT_KEY = 3
    DELETE_KEY = 4
    KINDS = 5

cdef enum Phase:                # state of a connection's input
    IDLE = 0                    # between requests
    HEAD = 1                    # reading the request line or headers
    BODY = 2
    ENDED = 3                   # no further input is parsed
    CLOSING = 4                 # all responses written; waiting for the peer or the sweep to close

cdef enum Condition:
    UNCONDITIONAL = 0
    IF_REVISION = 1             # the key's mod_revision equals `revision`; 0: it must not exist
    IF_EXISTS = 2

ctypedef struct Request:
    # The request being parsed. Zeroed when its first byte arrives.
    uint8_t kind
    uint8_t policy              # read consistency of a GET
    uint8_t condition
    uint8_t problem             # error to send once the request is fully read; 0 if none
    uint8_t auth_problem        # result of `authorize`; takes precedence over `problem`
    bint handled                # served by a Python handler, `respond`
    bint fenced                 # a write with a fencing token
    bint has_plus               # in the query of a write, where it does not stand for a space
    uint64_t revision           # revision to compare, for IF_REVISION
    Shape shape                 # response format
    # running totals
    uint32_t line_bytes         # length of the request target
    uint32_t headers
    uint32_t header_bytes
    # headers seen, validated when the head is complete
    bint has_length             # Content-Length; the parser rejects duplicates
    bint chunked                # Transfer-Encoding: chunked
    bint other_coding           # any other Transfer-Encoding
    bint has_connection
    bint has_upgrade
    uint32_t keyed              # number of Idempotency-Key headers
    uint64_t expires_ms         # Dengine-Deadline; 0: none; UINT64_MAX: invalid
    bint expects                # Expect: 100-continue
    bint partial                # Content-Range
    bint compressed             # Content-Encoding other than identity
    uint64_t length             # declared body length in bytes

ctypedef struct Limits:
    # Per-request limits, enforced here as data arrives because the parser has none.
    uint32_t line_bytes         # length of the request target
    uint32_t header_bytes       # names and values, plus four bytes per header
    uint32_t headers
    size_t body_bytes
    size_t waiting_bytes        # total of all incomplete bodies
    size_t key_bytes
    size_t value_bytes
    uint8_t policy              # default read consistency
    bint close_after            # close each connection after one request, as when draining
    bint keys                   # serve /kv on this port, in compiled code
    bint traced                 # keep `head` for each request


cdef class RequestSink:
    # Callbacks of a RequestReader: a request is complete; the client awaits 100 Continue.
    cdef int on_request(self) except -1
    cdef int send_continue(self) except -1


@cython.final
cdef class RequestReader:
    # set by the owner
    cdef RequestSink sink
    cdef const Limits *limits
    cdef size_t *pending_bytes  # total bytes of all incomplete bodies on the server
    cdef object parser          # httptools.HttpRequestParser; holds bound methods of this object
    cdef object feed            # parser.feed_data
    cdef object get_method      # parser.get_method
    cdef Request request        # the request being parsed
    cdef bytes target
    cdef bytes key              # None for a POST or after an error
    cdef bytes idempotency      # Idempotency-Key of a write, or None
    cdef bytes cluster          # Dengine-Cluster, or None
    cdef ClusterName cluster_name       # set by the owner; None ignores that header
    # Rare headers, None if absent. `has_rare` is set if any is present.
    cdef bint has_rare
    cdef bytes accept
    cdef bytes match            # If-Match
    cdef bytes none_match
    cdef dict params            # parsed query of a write, or None
    cdef str detail             # message for request.problem; None for the default
    cdef list fields            # all (name, value) headers, if a handler may need them
    # (completion time in Unix ns, method, target, fields); None if tracing is off
    cdef tuple head
    cdef object respond         # handler returned by `find`
    cdef Authorizer auth        # set by the owner; `hosts` refers to the current request
    # Set by the owner, may be None. For requests that compiled code does not serve,
    # find(method, target, fields) returns a coroutine function taking a ResponseWriter, or None.
    cdef object find
    cdef object body            # None, bytes if it arrived in one piece, else bytearray
    cdef size_t body_bytes
    cdef uint8_t phase
    cdef uint8_t fault          # Problem that stopped the parser; 0 if none
    cdef uint32_t events        # number of parser callbacks, modulo 2^32
    cdef size_t unparsed_bytes  # fed since the last callback; the parser may be buffering them
    cdef bint upgrading         # the parser treats the following bytes as another protocol

    cdef int open(self) except -1
    cdef int close(self) except -1
    # Parse n bytes. Return 0, or a Problem after which parsing cannot continue.
    cdef int parse(self, object data, size_t n) except -1
    cdef int decline_upgrade(self) except -1
    cdef void clear_body(self) noexcept
    # Stop parsing and discard the partial request. The next response closes the connection.
    cdef int end(self, int problem) except -1
    # Return the command for the write just parsed, or None with request.problem set.
    cdef bytes command(self)
    cdef bytes txn_command(self, bytes key, bytes value, object post)
    cdef int store_header(self, int what, bytes value) except -1
    cdef int collect_fields(self) except -1
    cdef int check_cluster(self) except -1
    cdef int check_permissions(self) except -1
    cdef int parse_write_query(self, bytes query) except -1
    cdef int set_problem(self, int problem, object error) except -1
    cdef int check_sizes(self, size_t key_size, size_t value_size) except -1
    cdef str limit_detail(self, int problem)
    cdef int apply_rare_headers(self) except -1
    cdef int find_handler(self, bytes method, uint8_t expectation) except -1
    cdef int clear_head(self) except -1
    cdef int check_framing(self, bint keep_alive, bytes method) except -1

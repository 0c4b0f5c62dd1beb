# The HTTP protocol implementation: one Connection per socket and one HttpServer per port.
cimport cython
from libc.stdint cimport uint8_t, uint32_t, uint64_t

from dengine._core.base.interfaces cimport Item, Waiter
from dengine._core.http.access cimport Authorizer, Caller, Guard
from dengine._core.http.cluster cimport ClusterName
from dengine._core.http.request cimport KINDS, Limits, RequestReader, RequestSink
from dengine._core.http.response cimport PROBLEMS, LargeResponse, Out, Shape
from dengine._core.node.core cimport Core
from dengine._core.node.driver cimport Driver

cdef enum:
    SLICE = 4096                # bytes parsed at once; all their requests are queued despite limits
    MAX_BUFFERED = 64 << 10     # bytes buffered per connection before backpressure applies
    # Work allowed per event loop iteration for long input and large values, over all connections.
    # Measured in bytes copied; about one millisecond.
    LOOP_BUDGET = 512 << 10
    MEDIUM = 4096               # bytes; a larger value counts toward that budget
    CALLBACK_COST = 400         # cost of a parser callback, such as a header, in the same unit
    # An idle connection may make room for a new one after this long. Until then, a request may be
    # on its way.
    POOLED_US = 250000          # since its last response
    UNUSED_US = 2000000         # since it was opened, if it has had none
    MAX_REJECTED = 64           # excess connections that get an error response; more are dropped

cdef enum:
    HANDLED = 255               # op of a Slot that a Python handler responds to

cdef enum SlotState:
    QUEUED = 0                  # parsed, not started
    RUNNING = 1                 # submitted to the driver
    DONE = 2                    # `response` is ready and waits for earlier responses


@cython.final
cdef class Slot(Waiter):
    # One request in a connection's pipeline.
    cdef Connection connection  # None after the client has disconnected
    cdef Slot next              # the following request
    cdef bytes response         # set when DONE
    cdef LargeResponse large    # replaces `response`; the slot stays first until it is written
    cdef object hold            # counts the value of `large` in the server's `memory`
    cdef ResponseWriter writer  # for a Python handler (`command` is the request body); else None
    cdef uint64_t client_expires_ms     # its Dengine-Deadline, or 0
    cdef bint fenced            # a write with a fencing token
    cdef bint has_plus          # as in Request
    # If it is checked: the Authorization header, and the token records at the last check.
    cdef bytes authorization
    cdef dict records
    cdef Caller caller          # according to those records
    cdef tuple conditions       # (If-Match, If-None-Match) of a read; None if it has neither
    cdef tuple head             # RequestReader.head, for tracing; None if not traced
    cdef Shape shape
    cdef uint8_t kind
    cdef uint8_t state


@cython.final
cdef class Probe(Waiter):
    # A dummy linearizable read that confirms that this node's token records are up to date.
    cdef HttpServer server
    cdef uint32_t epoch         # the guard's epoch when the read started


@cython.final
cdef class ResponseWriter:
    # A handler's output channel. Its task starts when the slot reaches the front of the pipeline,
    # and the slot stays there until `end`, so responses are sent in order.
    cdef Slot slot              # None once the response is complete or the client has disconnected
    cdef object respond         # a coroutine function that takes this object
    cdef object task            # runs `respond`; None until started
    cdef object waiter          # future that resolves when writing resumes, or None
    cdef readonly bytes body
    cdef readonly Caller caller
    cdef readonly bytes authorization   # the Authorization header, or None
    cdef Authorizer auth
    cdef dict records           # token records at the last permission check
    cdef readonly bint is_http10    # HTTP/1.0: no chunked encoding, and the connection closes
    cdef readonly bint started  # part of the response has been written
    cdef readonly bint stopping     # the server is stopping, so an endless response must finish
    cdef bint endless           # the response continues until it is cancelled

    cdef int begin(self, object tasks) except -1
    cdef int resume(self) except -1
    cdef int stop(self) except -1
    cdef int cancel(self) except -1
    cdef int check_permissions(self) except -1


@cython.final
cdef class Connection(RequestSink):
    cdef RequestReader reader
    cdef HttpServer server
    cdef object transport       # None when closed
    cdef uint64_t since         # sweep count at which the current phase began
    # The request being read was sent after this sweep. For a client that does not pipeline, this
    # is when it got its last response or connected.
    cdef uint64_t sent_after
    cdef uint64_t sent_after_ms         # the same moment, in this node's replicated time
    cdef uint64_t responded_ms          # that time at the latest response
    # From this time on, the connection may be closed to make room for a new one, if it is idle.
    cdef uint64_t spare_at_us
    cdef uint64_t read_paused_at        # sweep count at which reading was paused
    cdef bint backlogged        # incoming data may have been waiting since then
    cdef bytes tail             # received data, parsed up to `tail_at`; None if there is none
    cdef size_t tail_at
    # pipeline of requests in progress
    cdef Slot first
    cdef Slot last
    cdef uint32_t depth
    cdef size_t buffered        # total bytes of their commands and responses
    # flow control
    cdef bint secure            # TLS, which does not support half-closed connections
    cdef bint paused            # the peer is not reading; nothing is started or written
    cdef size_t unsent          # unacknowledged bytes at the last check while paused
    cdef bint reading           # the transport is being read
    cdef bint half_closed       # the peer has closed its side
    cdef size_t received        # total bytes, counted only in single-request mode
    cdef bint lingers           # ENDED but input may follow; drain it so the response is not lost
    cdef bint streaming         # has an endless response; counted in server.stream_count
    cdef bint waits_for_probe   # in server.awaiting_probe
    cdef bint busy              # inside `process`
    cdef bint dirty             # in server.dirty
    cdef tuple origin           # (address, is TLS); None until first needed

    # main loop
    cdef int process(self) except -1
    cdef bint must_wait(self) noexcept
    cdef int feed_slice(self) except -1
    cdef int run_pipeline(self) except -1
    cdef int update_reading(self) except -1
    cdef int close_gracefully(self) except -1
    # requests
    cdef int read(self, bytes key) except -1
    cdef int read_now(self, bytes key, uint8_t policy, Shape shape, tuple conditions,
                      tuple head) except -1
    cdef int queue_handler(self) except -1
    cdef int queue_problem(self, int problem) except -1
    cdef int reject(self, int problem) except -1
    # the queue
    cdef Slot add(self, uint8_t state)
    cdef int queue_response(self, bytes response) except -1
    cdef int begin(self) except -1
    cdef int start(self, Slot slot) except -1
    cdef int submit(self, Slot slot) except -1
    # Submit a write that may name a lease. `caught_up`: a linearizable read has just succeeded.
    cdef int submit_restricted(self, Slot slot, bint caught_up) except -1
    cdef uint64_t deadline(self, Slot slot) noexcept
    cdef int handler_done(self, Slot slot, bytes last) except -1
    cdef int fail_queued_writes(self) except -1
    cdef int begin_shutdown(self) except -1
    cdef int finish(self, Slot slot, int status, uint64_t revision) except -1
    # Return whether the request may start. If not, it waits for a probe or has been denied.
    cdef bint may_start(self, Slot slot) except -1
    # Return the Problem if the caller has lost the permission, else NONE.
    cdef int reauthorize(self, Slot slot) except -1
    cdef int deny(self, Slot slot, int problem) except -1
    # Complete the slot with the output written since offset `before`, and count it as `problem`.
    cdef int complete(self, Slot slot, int problem, size_t before) except -1
    cdef int flush(self) except -1
    cdef int stream_large(self, Slot slot) except -1
    cdef int record_origin(self) except -1
    cdef int record_trace(self, tuple head, tuple what, uint64_t waited_us) except -1
    cdef Slot drop_first(self)
    cdef size_t unacked_bytes(self) except? 0
    cdef int sweep(self) except -1


@cython.final
cdef class HttpServer:
    cdef Driver driver          # None if this port does not serve keys
    cdef Core core
    cdef object loop
    cdef object tasks           # has `create_task`, for handlers
    cdef Out out                # output buffer of the connection being processed
    cdef dict open              # open connections as keys, oldest first
    cdef list dirty             # connections with new responses, for the next flush
    cdef size_t spent           # part of LOOP_BUDGET used since the last flush
    cdef object timer           # sweep timer; None while there are no connections
    cdef object drained         # future that resolves when a drain has closed all connections
    cdef uint64_t sweeps        # `sweep_us` intervals since `began_us`, as last computed
    cdef uint64_t sweep_us
    cdef uint64_t began_us
    cdef Limits limits          # `close_after` is set while draining
    cdef double grace_s         # in a drain, time for idle connections to send one more request
    cdef object grace           # timer for the grace period
    cdef bint grace_over        # the grace period has ended; idle connections are closed
    cdef uint64_t request_timeout_us
    cdef uint64_t expires_after_ms      # the same as `late_us`, after `sent_after_ms`
    cdef uint64_t late_us       # deadline after `sent_after` for writes with an Idempotency-Key
    cdef uint64_t idle_sweeps
    cdef uint64_t header_sweeps
    cdef uint64_t stalled_sweeps
    # One request per connection, limited to max_header_bytes including the body and to idle_sweeps
    # in total. At the limit, the oldest connection without a complete request is evicted.
    cdef bint single_request
    cdef uint32_t max_connections
    cdef uint32_t stream_count  # connections with endless responses, exempt from that limit
    cdef size_t pending_bytes   # bytes of writes not yet started, complete or partial
    cdef uint32_t max_pipeline
    cdef uint64_t counts[KINDS][PROBLEMS]       # responses sent
    cdef object combined        # a Counter of the calls within requests, by (route, status, code)
    cdef dict handled           # number of handler responses by (status, code)
    cdef object find            # see RequestReader
    cdef public object translate    # see put_translated; None for RFC 9457 problems
    cdef object on_refusal      # called with a code, method, token, address and path; or None
    cdef object on_large        # the same, with a size in place of the code
    cdef object memory          # the node's ResponseMemory, or None
    cdef object names           # host names of this node, for the cross-site check
    cdef Guard guard            # None on a server without a node
    cdef ClusterName cluster_name       # None unless it serves keys
    cdef Probe probe            # the probe in flight, or None
    cdef list awaiting_probe
    cdef object trace           # callback for batches of completed requests, or None
    cdef list traces            # the next batch

    cdef int put_error(self, Shape shape, int problem, str detail) except -1
    cdef size_t counted_connections(self) except? 0  # connections that count toward max_connections
    cdef int update_clock(self) noexcept
    cdef int evict_oldest(self) except -1
    cdef int mark_dirty(self, Connection connection) except -1
    cdef int forget(self, Connection connection) except -1
    cdef int await_probe(self, Connection connection) except -1
    cdef int probe_done(self, Probe probe, bint succeeded) except -1
    cdef int arm(self) except -1

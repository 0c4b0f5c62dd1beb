# The protocol of both HTTP ports: one Connection per socket, one HttpServer for all of a port.
cimport cython
from libc.stdint cimport uint8_t, uint32_t, uint64_t
from posix.time cimport timespec

from dengine._core.base.interfaces cimport Item, Waiter
from dengine._core.http.access cimport Asker, Guard, Holder
from dengine._core.http.response cimport PROBLEMS, Large, Out, Shape
from dengine._core.http.request cimport KINDS, Limits, Listener, RequestReader
from dengine._core.node.core cimport Core
from dengine._core.node.driver cimport Driver

cdef extern from "<time.h>" nogil:
    int CLOCK_BOOTTIME
    int clock_gettime(int clock, timespec *now)

cdef inline uint64_t now_us() noexcept nogil:
    cdef timespec now
    clock_gettime(CLOCK_BOOTTIME, &now)
    return <uint64_t>now.tv_sec * 1000000 + <uint64_t>now.tv_nsec // 1000

cdef enum:
    SLICE = 4096                # bytes parsed at once: what they ask is queued, whatever the limits
    HELD = 64 << 10             # bytes kept for one connection before it must wait
    # What long input and large values may cost in one turn of the loop, of all connections
    # together: about a millisecond, in bytes that are copied.
    TURN = 512 << 10
    EVENT = 400                 # as much as what the parser finds: a header, say
    REFUSED = 64                # connections beyond the limit that are told so; more are dropped

cdef enum:
    HANDLED = 255               # op of a Slot whose `reply` a handler in Python writes

cdef enum SlotState:
    QUEUED = 0                  # read, not begun
    RUNNING = 1                 # the turn has it
    DONE = 2                    # `answer` waits for the answers before it


@cython.final
cdef class Slot(Waiter):
    # One request and its place in the order of answers.
    cdef Connection connection  # None: the client is gone
    cdef Slot next              # asked after this one
    cdef bytes answer           # once DONE
    cdef Large large            # instead of it; the slot stays the first until all is written
    cdef Reply reply            # of what a handler answers: `command` is its body; else None
    cdef bint fenced            # a write that names a lock
    # With a guard: what was said to be known, and the tokens when the rights were looked at. Then a
    # write has its key, too.
    cdef bytes authorization
    cdef dict records
    cdef tuple conditions       # of a read: If-Match and If-None-Match; None: neither
    cdef tuple head             # of RequestReader, until the end is traced; None: it is not
    cdef Shape shape
    cdef uint8_t kind
    cdef uint8_t state


@cython.final
cdef class Probe(Waiter):
    # A read of nothing, by which a node makes sure that it has heard of all changes of tokens.
    cdef HttpServer server
    cdef uint32_t doubts        # of the guard, when it began


@cython.final
cdef class Reply:
    # A handler's way to its client. Its task begins when the slot is the first of its connection,
    # and the slot stays the first until `end`: what is written goes out in order.
    cdef Slot slot              # None: answered, or the client is gone
    cdef object respond         # a coroutine function that takes this object
    cdef object task            # runs it; None: not begun
    cdef object waiter          # future: the client takes more; None: nobody waits for that
    cdef readonly bytes body
    cdef readonly Holder holder     # who asks
    cdef readonly bytes authorization   # what he said; None: nothing
    cdef Asker asker
    cdef dict records           # of all tokens, as they were when his rights were looked at
    cdef readonly bint old      # HTTP/1.0: it knows no chunks, and the connection closes
    cdef readonly bint begun    # something was written
    cdef readonly bint stopping     # the server stops: an answer without an end ends now
    cdef bint endless           # the answer has no end of its own

    cdef int begin(self, object loop) except -1
    cdef int go_on(self) except -1
    cdef int stop(self) except -1
    cdef int leave(self) except -1
    cdef int look_at_rights(self) except -1


@cython.final
cdef class Connection(Listener):
    cdef RequestReader reader   # of its requests
    cdef HttpServer server
    cdef object transport       # None: closed
    cdef uint64_t since         # sweep of the server at which the phase began
    # What is being read was sent after this sweep. Of a client that waits for its answers: it had
    # the last one then, or the connection was new.
    cdef uint64_t heard
    cdef uint64_t deaf          # sweep at which reading ended
    cdef bint behind            # what is read may lie there since then
    cdef bytes tail             # received, parsed up to `tail_at`; None: nothing
    cdef size_t tail_at
    # requests under way, in order
    cdef Slot first
    cdef Slot last
    cdef uint32_t depth
    cdef size_t held            # bytes of their commands and answers
    # flow
    cdef bint secure            # TLS, which knows no half-closed connection
    cdef bint paused            # the peer does not read: nothing is begun or written
    cdef size_t unsent          # bytes that the peer lacked when last looked at while paused
    cdef bint reading           # from the socket
    cdef bint half_closed       # by the peer
    cdef size_t received        # bytes, where the server is brief
    cdef bint lingers           # ENDED: more may be coming in, read it so that the answer arrives
    cdef bint lasts             # has an answer without an end; in server.lasting
    cdef bint waits_for_probe   # in server.doubtful
    cdef bint busy              # inside work
    cdef bint dirty             # in server.dirty
    cdef tuple origin           # of traced requests: (address, TLS?); None: not asked for yet

    # the driver
    cdef int work(self) except -1
    cdef bint must_wait(self) noexcept
    cdef int feed_slice(self) except -1
    cdef int settle(self) except -1
    cdef int steer(self) except -1
    cdef int leave(self) except -1
    # requests
    cdef int read(self, bytes key) except -1
    cdef int read_now(self, bytes key, uint8_t policy, Shape shape, tuple conditions,
                      tuple head) except -1
    cdef int hand_over(self) except -1
    cdef int give_problem(self, int problem) except -1
    cdef int refuse(self, int problem) except -1
    # the queue
    cdef Slot add(self, uint8_t state)
    cdef int give(self, bytes answer) except -1
    cdef int begin(self) except -1
    cdef int start(self, Slot slot) except -1
    cdef uint64_t deadline(self, Slot slot) noexcept
    cdef int answered(self, Slot slot, bytes last) except -1
    cdef int give_up(self) except -1
    cdef int wind_down(self) except -1
    cdef int finish(self, Slot slot, int status, uint64_t revision) except -1
    # May this write begin? False: it waits, or was answered.
    cdef bint admits(self, Slot slot) except -1
    cdef int fault_of(self, Slot slot) except -1        # the Problem, if its rights have gone
    cdef int deny(self, Slot slot, int problem) except -1
    # What was put since `before` is its answer, and this Problem.
    cdef int conclude(self, Slot slot, int problem, size_t before) except -1
    cdef int flush(self) except -1
    cdef int pour(self, Slot slot) except -1
    cdef int look_at_origin(self) except -1
    cdef int ended(self, tuple head, tuple what, uint64_t waited_us) except -1
    cdef Slot drop_first(self)
    cdef size_t lacking(self) except? 0
    cdef int sweep(self) except -1


@cython.final
cdef class HttpServer:
    cdef Driver driver              # None: the port has no keys
    cdef Core core              # of the turn
    cdef object loop
    cdef Out out                # answers of the connection at work, in order
    cdef dict open              # connections, the oldest first, each with None
    cdef list dirty             # with new answers, for the next flush
    cdef size_t spent           # of TURN, since the last flush
    cdef object timer           # of the sweep; None: there was no connection
    cdef object empty           # future: completed when the last connection of a drain is gone
    cdef uint64_t sweeps        # how often `sweep_us` has passed since `began_us`, when last looked
    cdef uint64_t sweep_us
    cdef uint64_t began_us
    cdef Limits limits          # `last` while draining
    cdef double grace_s         # when draining: for idle connections, to ask once more
    cdef object grace           # its timer
    cdef bint over              # it has passed: they are closed
    cdef uint64_t request_timeout_us
    cdef uint64_t late_us       # no write under an Idempotency-Key is begun so long after `heard`
    cdef uint64_t idle_sweeps
    cdef uint64_t header_sweeps
    cdef uint64_t stalled_sweeps
    # One request per connection, of max_header_bytes with its body, and idle_sweeps for all of it.
    # The oldest connection that has not asked makes room for a new one.
    cdef bint brief
    cdef uint32_t max_connections
    cdef uint32_t lasting       # connections that do not count for it: their answers have no end
    cdef size_t arriving        # bytes of writes that are not begun, complete or not
    cdef uint32_t max_pipeline
    cdef uint64_t counts[KINDS][PROBLEMS]       # answers
    cdef object handled         # Counter: answers of handlers by (status, code)
    cdef object find            # see RequestReader
    cdef public object reword   # see put_reworded; None: problems are sent as in RFC 9457
    cdef object names           # of this node's machines, for browsers
    cdef Guard guard            # None: no access control
    cdef Probe probe            # under way; None
    cdef list doubtful          # connections that wait for it
    cdef object trace           # is told of answered requests, many at once; None: nobody asks
    cdef list traces            # for the next call of it

    cdef int put_refusal(self, Shape shape, int problem, str detail) except -1
    cdef size_t taken(self) except? 0           # of max_connections
    cdef int look_at_the_clock(self) noexcept
    cdef int make_room(self) except -1
    cdef int mark(self, Connection connection) except -1
    cdef int forget(self, Connection connection) except -1
    cdef int make_sure(self, Connection connection) except -1
    cdef int proved(self, Probe probe, bint good) except -1
    cdef int arm(self) except -1

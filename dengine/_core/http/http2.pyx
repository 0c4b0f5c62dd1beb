"""The server side of an HTTP/2 connection that carries gRPC, without I/O.

libnghttp2 does the framing, header compression and flow control. This module adds gRPC's message
framing and trailers, and passes other requests on as they are. It is built only if the library's
headers are installed.

Callbacks only record what happened, so no other code runs while the library is active.
"""
cimport cython
from cpython.bytearray cimport PyByteArray_AS_STRING, PyByteArray_GET_SIZE, PyByteArray_Resize
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport int32_t, uint8_t, uint32_t
from libc.string cimport memcmp, memcpy

from dengine._core.http cimport nghttp2 as ng

cdef extern from *:
    """
    /* Added in 1.57 and backported by distributions, so the version does not tell if it exists. */
    extern void nghttp2_option_set_stream_reset_rate_limit(nghttp2_option *, uint64_t, uint64_t)
        __attribute__((weak));
    static void allow_resets(nghttp2_option *options, uint64_t burst, uint64_t per_second) {
        if (nghttp2_option_set_stream_reset_rate_limit)
            nghttp2_option_set_stream_reset_rate_limit(options, burst, per_second);
    }
    """
    void allow_resets(ng.nghttp2_option *options, size_t burst, size_t per_second)

cdef enum:
    PREFIX_BYTES = 5            # before each message: whether it is compressed, and its length
    STREAM_WINDOW = 256 << 10   # bytes that a client may send ahead of what its call has read
    CONNECTION_WINDOW = 4 << 20
    FIELD_OVERHEAD = 32         # bytes that each header counts in addition (RFC 9113, 6.5.2)
    MAX_FIELDS = 16             # in a response's headers or trailers
    MAX_EXCESS = 1 << 20        # bytes of headers above the limit that fail only their own stream
    MIN_RESETS = 1000           # per second, however few streams are allowed

cdef tuple RESPONSE = ((b":status", b"200"), (b"content-type", b"application/grpc"))
cdef tuple SUCCESS = ((b"grpc-status", b"0"),)
cdef tuple UNAVAILABLE = ((b":status", b"503"),)


class ProtocolError(Exception):
    """The client violated HTTP/2, and the connection must be closed."""


class CompressedError(ValueError):
    """A message is compressed."""


class OversizedError(ValueError):
    """A message exceeds the limit."""


@cython.final
cdef class Usage:
    """The bytes that the streams of all connections have buffered."""

    cdef public Py_ssize_t received
    cdef public Py_ssize_t unsent


@cython.final
cdef class Stream:
    cdef Session session        # None once the stream is closed
    cdef int32_t id
    cdef readonly bytes path
    cdef readonly bytes authorization
    cdef readonly bytes timeout
    cdef readonly list headers  # None for gRPC
    cdef readonly bint oversized
    cdef readonly bint requires_leader
    cdef readonly bint ended    # the client has sent its last message
    cdef readonly size_t sent   # bytes of responses passed on so far
    cdef public object call
    cdef bint announced         # its headers are complete, so `changes` returns it
    cdef bint queued            # in session.changed
    cdef bint responding        # the response headers have been submitted
    cdef size_t header_bytes
    cdef size_t unconsumed      # received bytes that the client's window has not been credited with
    cdef bytearray inbox
    cdef bytearray outbox
    cdef tuple trailers         # None until the call has finished

    @property
    def closed(self):
        return self.session is None

    @property
    def unread(self):
        return PyByteArray_GET_SIZE(self.inbox)

    @property
    def unsent(self):
        return PyByteArray_GET_SIZE(self.outbox)

    def read(self, size_t max_bytes):
        cdef const uint8_t *at = <const uint8_t *>PyByteArray_AS_STRING(self.inbox)
        cdef size_t size, available = PyByteArray_GET_SIZE(self.inbox)
        if self.session is None:
            return None
        if available >= PREFIX_BYTES:
            size = <size_t>at[1] << 24 | at[2] << 16 | at[3] << 8 | at[4]
            if at[0]:
                raise CompressedError
            if size > max_bytes:
                raise OversizedError
            if available >= PREFIX_BYTES + size:
                message = PyBytes_FromStringAndSize(<const char *>at + PREFIX_BYTES, size)
                consume(self.inbox, PREFIX_BYTES + size)
                self.session.usage.received -= PREFIX_BYTES + size
                return message
        self.open_window()
        return None

    def read_body(self):
        cdef bytes data = bytes(self.inbox)
        if self.session is not None:
            self.discard_input()
            self.open_window()
        return data

    def write(self, list pieces not None):
        cdef uint8_t prefix[PREFIX_BYTES]
        cdef size_t size = 0
        cdef bytes piece
        if self.session is None or self.trailers is not None:
            return
        for piece in pieces:
            size += len(piece)
        if size >> 32:
            raise OversizedError
        prefix[:] = [0, size >> 24 & 255, size >> 16 & 255, size >> 8 & 255, size & 255]
        self.enqueue(<const char *>prefix, PREFIX_BYTES)
        for piece in pieces:
            self.enqueue(PyBytes_AS_STRING(piece), PyBytes_GET_SIZE(piece))
        self.respond(RESPONSE)

    def write_body(self, bytes data not None):
        if self.session is not None and self.trailers is None:
            self.enqueue(PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data))
            self.respond(RESPONSE)

    def start(self, tuple headers=None):
        if self.session is not None and self.trailers is None:
            self.respond(headers or RESPONSE)

    def finish(self, int code=0, bytes message not None=b""):
        if self.session is None or self.trailers is not None:
            return
        self.trailers = () if self.headers is not None else SUCCESS if code == 0 else (
            (b"grpc-status", b"%d" % code), (b"grpc-message", message))
        self.discard_input()
        if not self.responding:
            self.submit_headers(RESPONSE + self.trailers if self.trailers else UNAVAILABLE, NULL)
        elif code and not self.trailers:
            self.reset()
        else:
            self.respond(RESPONSE)

    def reset(self):
        if self.session is not None:
            check(ng.nghttp2_submit_rst_stream(self.session.raw, ng.NGHTTP2_FLAG_NONE, self.id,
                                               ng.NGHTTP2_CANCEL))

    cdef int open_window(self) except -1:
        if self.unconsumed and not self.ended:
            check(ng.nghttp2_session_consume_stream(self.session.raw, self.id, self.unconsumed))
            self.unconsumed = 0
        return 0

    cdef int enqueue(self, const char *data, size_t size) except -1:
        append(self.outbox, data, size)
        self.session.usage.unsent += size
        return 0

    cdef int respond(self, tuple headers) except -1:
        """Make the library send the headers, or continue with the messages and trailers."""
        cdef ng.nghttp2_data_provider provider
        if self.responding:
            # This fails unless the stream is waiting for data, so its result is ignored.
            ng.nghttp2_session_resume_data(self.session.raw, self.id)
            return 0
        provider.source.ptr = NULL
        provider.read_callback = on_writable
        return self.submit_headers(headers, &provider)

    cdef int submit_headers(self, tuple fields, const ng.nghttp2_data_provider *body) except -1:
        cdef ng.nghttp2_nv pairs[MAX_FIELDS]
        self.responding = True
        return check(ng.nghttp2_submit_response(self.session.raw, self.id, pairs,
                                                to_pairs(fields, pairs), body))

    cdef int discard_input(self) except -1:
        self.session.usage.received -= PyByteArray_GET_SIZE(self.inbox)
        return PyByteArray_Resize(self.inbox, 0)

    cdef int report(self) except -1:
        """Have the session's next `changes` include this stream."""
        if self.announced and not self.queued:
            self.queued = True
            self.session.changed.append(self)
        return 0

    cdef int close(self) except -1:
        self.report()
        self.discard_input()
        self.session.usage.unsent -= PyByteArray_GET_SIZE(self.outbox)
        self.session = None
        return PyByteArray_Resize(self.outbox, 0)


@cython.final
cdef class Session:
    cdef ng.nghttp2_session *raw        # NULL once closed
    cdef Usage usage
    cdef dict streams           # the open ones, by ID
    cdef list changed
    cdef size_t max_header_bytes

    def __cinit__(self, Usage usage not None, uint32_t max_streams, uint32_t max_header_bytes):
        cdef ng.nghttp2_settings_entry settings[3]
        self.usage = usage
        self.streams = {}
        self.changed = []
        self.max_header_bytes = max_header_bytes
        settings[:] = [
            ng.nghttp2_settings_entry(ng.NGHTTP2_SETTINGS_MAX_CONCURRENT_STREAMS, max_streams),
            ng.nghttp2_settings_entry(ng.NGHTTP2_SETTINGS_INITIAL_WINDOW_SIZE, STREAM_WINDOW),
            ng.nghttp2_settings_entry(ng.NGHTTP2_SETTINGS_MAX_HEADER_LIST_SIZE, max_header_bytes)]
        # A client may cancel all its calls once a second. More is taken for a flood.
        allow_resets(options, 2 * max_streams + MIN_RESETS, max_streams + MIN_RESETS)
        check(ng.nghttp2_session_server_new2(&self.raw, callbacks, <void *>self, options))
        check(ng.nghttp2_submit_settings(self.raw, ng.NGHTTP2_FLAG_NONE, settings, 3))
        check(ng.nghttp2_session_set_local_window_size(self.raw, ng.NGHTTP2_FLAG_NONE, 0,
                                                       CONNECTION_WINDOW))

    def __dealloc__(self):
        ng.nghttp2_session_del(self.raw)

    def __len__(self):
        return len(self.streams)

    @property
    def is_quiet(self):
        return (self.raw != NULL and ng.nghttp2_session_want_read(self.raw)
                and not ng.nghttp2_session_want_write(self.raw))

    @property
    def ended(self):
        return self.raw == NULL or not (ng.nghttp2_session_want_read(self.raw)
                                        or ng.nghttp2_session_want_write(self.raw))

    def receive(self, bytes data not None):
        if self.raw != NULL:
            check(ng.nghttp2_session_mem_recv(self.raw, <const uint8_t *>PyBytes_AS_STRING(data),
                                              PyBytes_GET_SIZE(data)))

    def output(self, Py_ssize_t max_bytes):
        cdef bytearray out = bytearray()
        cdef const uint8_t *data
        cdef ssize_t size
        while self.raw != NULL and PyByteArray_GET_SIZE(out) < max_bytes:
            size = ng.nghttp2_session_mem_send(self.raw, &data)
            check(size)
            if size == 0:
                break
            append(out, <const char *>data, size)
        return PyBytes_FromStringAndSize(PyByteArray_AS_STRING(out), PyByteArray_GET_SIZE(out))

    def changes(self):
        cdef list changed = self.changed
        cdef Stream stream
        self.changed = []
        for stream in changed:
            stream.queued = False
        return changed

    def shut_down(self):
        if self.raw != NULL:
            check(ng.nghttp2_submit_goaway(
                self.raw, ng.NGHTTP2_FLAG_NONE,
                ng.nghttp2_session_get_last_proc_stream_id(self.raw), ng.NGHTTP2_NO_ERROR, NULL, 0))

    def close(self):
        cdef Stream stream
        ng.nghttp2_session_del(self.raw)
        self.raw = NULL
        for stream in self.streams.values():
            stream.close()
        self.streams.clear()


# --------------------------------------------------------------------------------------- callbacks
cdef inline Stream find(void *session, int32_t id):
    return (<Session>session).streams.get(id)


cdef int on_begin_headers(ng.nghttp2_session *raw, const ng.nghttp2_frame *frame,
                          void *session) except -902:
    cdef Stream stream
    if frame.hd.type == ng.NGHTTP2_HEADERS and frame.headers.cat == ng.NGHTTP2_HCAT_REQUEST:
        stream = Stream.__new__(Stream)
        stream.session = <Session>session
        stream.id = frame.hd.stream_id
        stream.path = b""
        stream.headers = []
        stream.inbox = bytearray()
        stream.outbox = bytearray()
        stream.session.streams[stream.id] = stream
    return 0


cdef int on_header(ng.nghttp2_session *raw, const ng.nghttp2_frame *frame, const uint8_t *name,
                   size_t name_size, const uint8_t *value, size_t size, uint8_t flags,
                   void *session) except -902:
    cdef Stream stream = find(session, frame.hd.stream_id)
    if stream is None:
        return 0
    stream.header_bytes += name_size + size + FIELD_OVERHEAD
    if stream.header_bytes > stream.session.max_header_bytes + MAX_EXCESS:
        raise ProtocolError("the headers are too large")
    if stream.announced:                        # trailers
        return 0
    stream.oversized = stream.header_bytes > stream.session.max_header_bytes
    if equals(name, name_size, b"content-type") and is_grpc(value, size):
        stream.headers = None
    elif stream.oversized:
        return 0
    elif equals(name, name_size, b":path"):
        stream.path = value[:size]
        return 0
    elif equals(name, name_size, b"grpc-timeout"):
        stream.timeout = value[:size]
    elif equals(name, name_size, b"token") or equals(name, name_size, b"authorization"):
        stream.authorization = value[:size]
    elif equals(name, name_size, b"hasleader"):
        stream.requires_leader = equals(value, size, b"true")
    if stream.headers is not None:
        stream.headers.append((name[:name_size], value[:size]))
    return 0


cdef int on_data(ng.nghttp2_session *raw, uint8_t flags, int32_t id, const uint8_t *data,
                 size_t size, void *session) except -902:
    cdef Stream stream = find(session, id)
    check(ng.nghttp2_session_consume_connection(raw, size))
    if stream is not None and stream.trailers is None:
        append(stream.inbox, <const char *>data, size)
        stream.unconsumed += size
        stream.session.usage.received += size
        stream.report()
    return 0


cdef int on_frame(ng.nghttp2_session *raw, const ng.nghttp2_frame *frame,
                  void *session) except -902:
    cdef Stream stream = find(session, frame.hd.stream_id)
    if stream is None or frame.hd.type not in (ng.NGHTTP2_HEADERS, ng.NGHTTP2_DATA):
        return 0
    stream.ended |= frame.hd.flags & ng.NGHTTP2_FLAG_END_STREAM != 0
    if stream.trailers is not None:
        return 0
    stream.announced = True
    return stream.report()


cdef ssize_t on_writable(ng.nghttp2_session *raw, int32_t id, uint8_t *to, size_t room,
                         uint32_t *flags, ng.nghttp2_data_source *source,
                         void *session) except -902:
    cdef Stream stream = find(session, id)
    cdef size_t size = min(room, <size_t>PyByteArray_GET_SIZE(stream.outbox))
    cdef ng.nghttp2_nv pairs[MAX_FIELDS]
    memcpy(to, PyByteArray_AS_STRING(stream.outbox), size)
    consume(stream.outbox, size)
    stream.session.usage.unsent -= size
    stream.sent += size
    if PyByteArray_GET_SIZE(stream.outbox):
        return size
    if stream.trailers:
        flags[0] |= ng.NGHTTP2_DATA_FLAG_EOF | ng.NGHTTP2_DATA_FLAG_NO_END_STREAM
        check(ng.nghttp2_submit_trailer(raw, id, pairs, to_pairs(stream.trailers, pairs)))
    elif stream.trailers is not None:
        flags[0] |= ng.NGHTTP2_DATA_FLAG_EOF
    elif size == 0:
        return ng.NGHTTP2_ERR_DEFERRED
    else:
        stream.report()
    return size


cdef int on_sent(ng.nghttp2_session *raw, const ng.nghttp2_frame *frame, void *session) except -902:
    """After the last frame of a response, tell a client that is still sending to stop."""
    cdef Stream stream
    if (frame.hd.type in (ng.NGHTTP2_HEADERS, ng.NGHTTP2_DATA)
            and frame.hd.flags & ng.NGHTTP2_FLAG_END_STREAM):
        stream = find(session, frame.hd.stream_id)
        if stream is not None and not stream.ended:
            check(ng.nghttp2_submit_rst_stream(raw, ng.NGHTTP2_FLAG_NONE, stream.id,
                                               ng.NGHTTP2_NO_ERROR))
    return 0


cdef int on_close(ng.nghttp2_session *raw, int32_t id, uint32_t error, void *session) except -902:
    cdef Stream stream = (<Session>session).streams.pop(id, None)
    return 0 if stream is None else stream.close()


# ----------------------------------------------------------------------------------------- helpers
cdef int check(ssize_t result) except -1:
    if result < 0:
        raise ProtocolError(ng.nghttp2_strerror(<int>result).decode())
    return 0


cdef inline bint equals(const uint8_t *data, size_t size, bytes text) noexcept:
    return size == <size_t>PyBytes_GET_SIZE(text) and not memcmp(data, <const char *>text, size)


cdef bint is_grpc(const uint8_t *content_type, size_t size) except -1:
    return equals(content_type, size, b"application/grpc") or (
        content_type[:size].partition(b";")[0].strip().lower()
        in (b"application/grpc", b"application/grpc+proto"))


cdef int append(bytearray buffer, const char *data, size_t size) except -1:
    cdef size_t before = PyByteArray_GET_SIZE(buffer)
    PyByteArray_Resize(buffer, before + size)
    memcpy(PyByteArray_AS_STRING(buffer) + before, data, size)
    return 0


cdef int consume(bytearray buffer, Py_ssize_t size) except -1:
    if size == PyByteArray_GET_SIZE(buffer):
        # Resizing is faster than deleting a slice.
        return PyByteArray_Resize(buffer, 0)
    del buffer[:size]
    return 0


cdef size_t to_pairs(tuple fields, ng.nghttp2_nv *pairs) except 0:
    """Point `pairs` at the names and values, and return their number."""
    cdef bytes name, value
    cdef size_t n = 0
    if len(fields) > MAX_FIELDS:
        raise ValueError("the response has too many headers")
    for name, value in fields:
        pairs[n] = ng.nghttp2_nv(<uint8_t *>PyBytes_AS_STRING(name),
                                 <uint8_t *>PyBytes_AS_STRING(value), len(name), len(value), 0)
        n += 1
    return n


cdef ng.nghttp2_session_callbacks *callbacks
cdef ng.nghttp2_option *options
check(ng.nghttp2_session_callbacks_new(&callbacks))
ng.nghttp2_session_callbacks_set_on_begin_headers_callback(callbacks, on_begin_headers)
ng.nghttp2_session_callbacks_set_on_header_callback(callbacks, on_header)
ng.nghttp2_session_callbacks_set_on_data_chunk_recv_callback(callbacks, on_data)
ng.nghttp2_session_callbacks_set_on_frame_recv_callback(callbacks, on_frame)
ng.nghttp2_session_callbacks_set_on_frame_send_callback(callbacks, on_sent)
ng.nghttp2_session_callbacks_set_on_stream_close_callback(callbacks, on_close)
check(ng.nghttp2_option_new(&options))
ng.nghttp2_option_set_no_auto_window_update(options, True)
ng.nghttp2_option_set_no_closed_streams(options, True)
# Older etcd clients send an :authority that is not a valid host name.
ng.nghttp2_option_set_no_http_messaging(options, True)

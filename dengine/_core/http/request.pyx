"""Parses bytes into requests, one at a time, and enforces size limits.

httptools does the parsing. This module rejects invalid input that httptools accepts, interprets the
path, query, headers and body, and builds the command for a write. Requests for anything other than
a single key are passed whole to a Python handler. Responses, their ordering and the store are
handled in server.pyx.
"""
cimport cython
import re
from httptools import HttpParserCallbackError, HttpParserError, HttpParserUpgrade, HttpRequestParser

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport UINT64_MAX
from libc.string cimport memchr, memcmp, memset, strncasecmp, strncmp

from dengine._core.base.interfaces cimport EVENTUAL, LEASE, LINEARIZABLE, likely, unlikely
from dengine._core.http.access cimport READ, WRITE, Caller
from dengine._core.http.body cimport read_post
from dengine._core.http.headers cimport if_match_revision, is_valid_host, prefers
from dengine._core.http.response cimport (BAD_CONDITION, BAD_FRAMING, BAD_HOST, BAD_IDEMPOTENCY,
                                          BAD_JSON, BAD_QUERY, BAD_REQUEST, BAD_TARGET, BAD_VERSION,
                                          BODY_TOO_LARGE, CLOSE, CODED_BODY, EMPTY_KEY, FORBIDDEN,
                                          HEADERS_TOO_LARGE, KEEP_ALIVE, KEY_TOO_LARGE,
                                          LINE_TOO_LONG, METHOD_KEY, METHOD_KV, NO_EXPECTATION,
                                          NO_TOKEN, NO_UPGRADE, NONE, NOT_FOUND, OTHER_CLUSTER,
                                          PART_OF_VALUE, TOO_BUSY, VALUE_TOO_LARGE)
from dengine._core.store.command cimport (EXISTS, IS_REVISION, encode_delete, encode_delete_if,
                                          encode_put, encode_put_if)
from dengine._core.store.txn_builder cimport with_idempotency_key

from dengine._core.store.txn_builder import build_delete, build_put, check_put
from dengine._model.outcomes import OUTCOMES
from dengine._system.unpatched import time_ns
from dengine.errors import RequestError, TooLargeError

cdef enum Deferred:                 # headers that are evaluated when the head is complete
    NOTHING = 0
    HOST
    IDEMPOTENCY_KEY
    ACCEPT
    IF_MATCH
    IF_NONE_MATCH
    ORIGIN
    FETCH_SITE
    FETCH_MODE
    USER_AGENT
    AUTHORIZATION
    CLUSTER


class Stop(Exception):
    """Aborts parsing on a connection. `fault` has the reason."""


cdef class RequestSink:
    cdef int on_request(self) except -1:
        raise NotImplementedError

    cdef int send_continue(self) except -1:
        raise NotImplementedError


@cython.final
cdef class RequestReader:
    cdef int open(self) except -1:
        self.parser = HttpRequestParser(self)
        self.feed = self.parser.feed_data
        self.get_method = self.parser.get_method
        return 0

    cdef int close(self) except -1:
        self.parser = self.feed = self.get_method = self.sink = None
        self.target = self.key = self.idempotency = self.head = None
        self.clear_head()
        self.clear_body()
        return 0

    cdef int end(self, int problem) except -1:
        cdef str detail = self.limit_detail(problem)
        cdef bint head_only = self.phase == HEAD and self.get_method() == b"HEAD"
        memset(&self.request, 0, sizeof(Request))
        self.request.shape.persistence = CLOSE
        self.request.shape.head_only = head_only
        self.phase = ENDED
        self.target = self.key = self.idempotency = None
        self.clear_head()
        self.clear_body()
        self.detail = detail
        return 0

    cdef str limit_detail(self, int problem):
        """Return the detail for an error that closes the connection, including the limit."""
        cdef const Limits *limits = self.limits
        if problem == BODY_TOO_LARGE and problem != self.request.problem:
            size = (f"{self.request.length}" if self.request.has_length
                    and self.request.length != UINT64_MAX else f"more than {limits.body_bytes}")
            return OUTCOMES["BODY_TOO_LARGE"].detail(
                f"the body has {size} bytes, and http.max_body_bytes is {limits.body_bytes}")
        if problem == LINE_TOO_LONG and limits.keys:
            row = OUTCOMES["LINE_TOO_LONG"]
            return row.detail(f"{row.what} (limit: {limits.line_bytes} bytes)")
        if problem == HEADERS_TOO_LARGE and limits.keys:
            row = OUTCOMES["HEADERS_TOO_LARGE"]
            return row.detail(
                f"{row.what} (limits: {limits.headers} headers, {limits.header_bytes} bytes)")
        return self.detail if problem == self.request.problem else None

    cdef void clear_body(self) noexcept:
        self.pending_bytes[0] -= self.body_bytes
        self.body_bytes = 0
        self.body = None

    cdef int parse(self, object data, size_t n) except -1:
        cdef uint32_t events = self.events
        cdef Py_ssize_t left
        cdef int fault
        while True:
            left = 0
            try:
                self.feed(data)
            except HttpParserUpgrade as error:
                left = error.args[0]
            except HttpParserError as error:
                if isinstance(error, HttpParserCallbackError) and not self.fault:
                    raise                   # a bug in our callback, not bad input
                return self.fault or BAD_REQUEST
            if likely(left == 0):
                break
            fault = self.decline_upgrade()
            if fault or <size_t>left == n:
                return fault
            data = data[left:]
            n -= left
        if likely(self.events != events):
            self.unparsed_bytes = 0
            return 0
        self.unparsed_bytes += n
        if self.phase == IDLE:
            self.phase = HEAD               # part of a method has arrived
        if self.unparsed_bytes > self.limits.header_bytes:
            return HEADERS_TOO_LARGE if self.phase == HEAD else BAD_REQUEST
        return 0

    cdef int decline_upgrade(self) except -1:
        """Ignore a protocol upgrade request (RFC 9110, 7.8). The parser stops at the end of such a
        head, so a new one is primed to read the body."""
        self.upgrading = False
        self.open()
        return self.parse(b"POST / HTTP/1.1\r\n%b\r\n\r\n" % (
            b"Transfer-Encoding: chunked" if self.request.chunked
            else b"Content-Length: %d" % self.request.length), 0)

    # ------------------------------------------------------------------ parser callbacks
    def on_url(self, bytes part not None):
        cdef Request *r = &self.request
        self.events += 1
        if unlikely(self.phase == BODY):    # synthetic head from `decline_upgrade`
            return
        if self.phase == ENDED:
            self.fault = self.fault or BAD_REQUEST
            raise Stop
        if likely(self.target is None):
            memset(r, 0, sizeof(Request))
            self.auth.hosts = 0
            self.phase = HEAD
        else:
            part = self.target + part
        self.target = part
        r.line_bytes = <uint32_t>PyBytes_GET_SIZE(part)
        if unlikely(r.line_bytes > self.limits.line_bytes):
            self.fault = LINE_TOO_LONG
            raise Stop
        if unlikely(not (self.limits.keys and is_below_kv(part)) or self.limits.traced):
            self.collect_fields()

    cdef int collect_fields(self) except -1:
        """Start collecting all headers, which Python handlers and tracing need."""
        if (not self.limits.keys or self.target != b"/kv" or self.get_method() != b"POST"
                or self.limits.traced):
            self.fields = []
            self.has_rare = True
        return 0

    def on_header(self, bytes name not None, bytes value not None):
        cdef Request *r = &self.request
        self.events += 1
        r.headers += 1
        r.header_bytes += <uint32_t>(PyBytes_GET_SIZE(name) + PyBytes_GET_SIZE(value) + 4)
        if unlikely(r.headers > self.limits.headers
                    or r.header_bytes > self.limits.header_bytes):
            self.fault = HEADERS_TOO_LARGE
            raise Stop
        cdef int deferred
        if likely(self.phase == HEAD):      # otherwise it is a trailer
            if unlikely(self.fields is not None):
                self.fields.append((name, value))
            deferred = parse_header(r, name, value)
            if deferred == HOST:
                self.auth.hosts += 1
                self.auth.bad_host = not is_valid_host(
                    PyBytes_AS_STRING(value), PyBytes_GET_SIZE(value))
                self.auth.host = value
            elif unlikely(deferred):
                self.store_header(deferred, value)

    cdef int store_header(self, int what, bytes value) except -1:
        """Store a rare header. List-valued headers may be repeated and are joined."""
        value = value.strip()
        if what == IDEMPOTENCY_KEY:
            self.idempotency = value
            return 0
        if what == CLUSTER:
            self.cluster = value
            return 0
        self.has_rare = True
        if what == ACCEPT:
            self.accept = value if self.accept is None else self.accept + b"," + value
        elif what == IF_MATCH:
            self.match = value if self.match is None else self.match + b"," + value
        elif what == IF_NONE_MATCH:
            self.none_match = value if self.none_match is None else self.none_match + b"," + value
        elif what == AUTHORIZATION:
            self.auth.authorization = value
        else:
            self.auth.from_browser = True
            if what == ORIGIN:
                self.auth.origin = value
            elif what == FETCH_SITE:
                self.auth.site = value
            elif what == FETCH_MODE:
                self.auth.mode = value
        return 0

    cdef int clear_head(self) except -1:
        self.has_rare = False
        self.accept = self.match = self.none_match = self.detail = self.fields = self.params = None
        self.respond = self.auth.origin = self.auth.site = self.auth.mode = None
        self.auth.authorization = None
        self.auth.from_browser = False
        return 0

    def on_headers_complete(self):
        cdef Request *r = &self.request
        self.events += 1
        if unlikely(self.phase == BODY):    # synthetic head from `decline_upgrade`
            return
        cdef bytes method = self.get_method()
        cdef bint keep_alive = self.parser.should_keep_alive()
        cdef uint8_t expectation = r.problem        # set by an unsupported Expect header; else 0
        if unlikely(self.limits.traced):
            self.head = time_ns(), method, self.target, self.fields
        self.fault = self.check_framing(keep_alive, method)
        if unlikely(self.fault):
            raise Stop
        self.phase = BODY
        if unlikely(not keep_alive or self.limits.close_after):
            r.shape.persistence = CLOSE
        r.shape.head_only = method == b"HEAD"
        r.policy = self.limits.policy
        self.key = parse_target(r, method, self.target)
        if unlikely(r.kind >= PUT_KEY and not r.problem and b"?" in self.target):
            self.parse_write_query(self.target.partition(b"?")[2])
        if unlikely(r.problem or not self.limits.keys):
            self.find_handler(method, expectation)
        if self.cluster is not None:
            self.check_cluster()
        self.auth.identify()
        if unlikely(r.auth_problem):
            r.problem = r.auth_problem
        elif unlikely(self.auth.is_checked and not r.handled):
            self.check_permissions()
        self.target = None
        if unlikely(self.has_rare or r.partial or r.compressed):
            self.apply_rare_headers()
        if unlikely(r.problem):
            pass
        elif unlikely(r.keyed and r.kind != GET_KEY and not r.handled
                      and (r.keyed > 1 or not is_idempotency_key(self.idempotency))):
            r.problem = BAD_IDEMPOTENCY
        elif unlikely(r.expires_ms == UINT64_MAX):
            self.set_problem(BAD_REQUEST, "Dengine-Deadline must be the number from GET /limits")
        elif self.key is not None and <size_t>PyBytes_GET_SIZE(self.key) > self.limits.key_bytes:
            self.check_sizes(PyBytes_GET_SIZE(self.key), 0)
        if unlikely(r.expects):
            # The client waits for a response before it sends the body, so reject the request now.
            if r.problem:
                self.fault = r.problem
                raise Stop
            self.sink.send_continue()

    cdef int check_cluster(self) except -1:
        """Refuse a request for another cluster, whatever its token. Otherwise, have the response
        name this one, unless the client knows its current members."""
        cdef Request *r = &self.request
        cdef bytes given = self.cluster
        self.cluster = None
        if self.cluster_name is None or not given:
            return 0
        if not self.cluster_name.accepts(given):
            r.auth_problem = OTHER_CLUSTER
            # Close the connection, so that a load balancer can send the next request elsewhere.
            r.shape.persistence = CLOSE
        elif self.cluster_name.value and given != self.cluster_name.value:
            r.shape.cluster = self.cluster_name.text
        return 0

    cdef int check_permissions(self) except -1:
        """Authorize a single-key request. Python handlers do their own checks."""
        cdef Request *r = &self.request
        cdef Caller caller = self.auth.current_caller()
        if not caller.name and self.auth.authorization is None and not self.auth.certificate:
            r.problem = NO_TOKEN
        # The token is unknown, but may be so new that it has not been replicated here yet.
        elif not caller.name:
            self.respond = self.auth.guard.on_unknown
            r.handled = True
            r.kind = OTHER
            r.problem = NONE
            self.key = None
        elif self.key is not None and not r.problem:
            self.detail = caller.denial(READ if r.kind == GET_KEY else WRITE, self.key, None)
            if self.detail is not None:
                r.problem = FORBIDDEN
        return 0

    cdef int parse_write_query(self, bytes query) except -1:
        """Parse the query of a write, before its body arrives."""
        self.request.has_plus = b"+" in query
        try:
            self.params = parse_parameters(
                query, (b"lock", b"token") if self.request.kind == DELETE_KEY
                else (b"ttl", b"lease", b"lock", b"token")) or None
        except RequestError as error:
            self.set_problem(BAD_QUERY, error)
        return 0

    cdef int set_problem(self, int problem, object error) except -1:
        self.request.problem = problem
        self.detail = f"{str(error)[:1].upper()}{str(error)[1:]}"
        return 0

    cdef int check_sizes(self, size_t key_size, size_t value_size) except -1:
        try:
            check_put(key_size, value_size, self.limits.key_bytes, self.limits.value_bytes)
        except TooLargeError as error:
            self.set_problem(KEY_TOO_LARGE if error.outcome == "KEY_TOO_LARGE" else VALUE_TOO_LARGE,
                             error)
        return 0

    cdef int apply_rare_headers(self) except -1:
        """Apply the rare headers to the request."""
        cdef Request *r = &self.request
        if self.accept is not None and not r.handled:
            r.shape.raw = prefers(self.accept, b"application/octet-stream")
        if r.problem or r.kind == GET_KEY or r.handled:
            return 0
        if r.partial:
            r.problem = PART_OF_VALUE
        elif r.compressed:
            r.problem = CODED_BODY
        elif self.match is not None or self.none_match is not None:
            parse_condition(r, self.match, self.none_match)
        return 0

    cdef int find_handler(self, bytes method, uint8_t expectation) except -1:
        """Look up a Python handler for a request that compiled code does not serve."""
        cdef Request *r = &self.request
        cdef bytes target = self.target
        if self.find is None or self.limits.keys and r.problem not in (NOT_FOUND, METHOD_KV):
            return 0
        if not target.startswith(b"/"):
            target = path_of(target) or target
        self.respond = self.find(method, target, self.fields)
        if self.respond is not None:
            r.handled = True
            r.kind = OTHER
            r.problem = expectation
            self.key = None
        return 0

    cdef int check_framing(self, bint keep_alive, bytes method) except -1:
        """Return the Problem if the request's framing is ambiguous or unacceptable, else 0."""
        cdef Request *r = &self.request
        if unlikely(not keep_alive or r.has_connection):
            version = self.parser.get_http_version()
            if version == "1.0":
                if r.chunked:
                    return BAD_FRAMING
                if self.auth.hosts == 0:
                    self.auth.hosts = 1     # Host is optional in HTTP/1.0
                    self.auth.host = None   # clear the previous request's host
                r.expects = False
                r.shape.persistence = KEEP_ALIVE
            elif version != "1.1":
                return BAD_VERSION
        r.auth_problem = self.auth.authorize(method)
        if unlikely(r.auth_problem == BAD_HOST):
            # This closes the connection, since a proxy may have read the request differently.
            return BAD_HOST
        if unlikely(r.other_coding or r.chunked and r.has_length):
            return BAD_FRAMING
        if unlikely(method == b"CONNECT"):
            return NO_UPGRADE
        self.upgrading = r.has_upgrade and self.parser.should_upgrade()
        if unlikely(r.has_length and r.length > self.limits.body_bytes):
            return BODY_TOO_LARGE
        return 0

    def on_chunk_header(self):
        self.events += 1

    def on_body(self, bytes part not None):
        self.events += 1
        self.body_bytes += PyBytes_GET_SIZE(part)
        self.pending_bytes[0] += PyBytes_GET_SIZE(part)
        if unlikely(self.body_bytes > self.limits.body_bytes
                    or self.pending_bytes[0] > self.limits.waiting_bytes):
            self.fault = BODY_TOO_LARGE if self.body_bytes > self.limits.body_bytes else TOO_BUSY
            raise Stop
        if self.request.kind == GET_KEY or self.request.problem:
            return
        if self.body is None:
            self.body = part
        elif type(self.body) is bytes:
            self.body = bytearray(self.body) + part
        else:
            self.body += part

    def on_message_complete(self):
        self.events += 1
        if unlikely(self.upgrading):        # the body is still to come; see `decline_upgrade`
            return
        self.phase = ENDED if self.request.shape.persistence == CLOSE else IDLE
        self.sink.on_request()
        self.key = self.idempotency = None
        if unlikely(self.has_rare or self.detail is not None or self.params is not None):
            self.clear_head()
            self.head = None
        self.clear_body()

    # ------------------------------------------------------------------ commands
    cdef bytes command(self):
        cdef Request *r = &self.request
        cdef bytes key = self.key
        cdef bytes value = b""
        cdef bytes command
        cdef object post = None
        cdef int compare = EXISTS if r.condition == IF_EXISTS else IS_REVISION
        if r.problem:
            return None
        if r.kind == POST_KEY:
            try:
                post = read_post(b"" if self.body is None else self.body)
            except ValueError as error:
                r.problem = BAD_JSON
                self.detail = str(error)
                return None
            key = self.key = post.key
            value = post.value
        elif r.kind == PUT_KEY and self.body is not None:
            value = bytes(self.body)
        if PyBytes_GET_SIZE(key) == 0:
            r.problem = EMPTY_KEY
        elif unlikely(post is not None and self.auth.is_checked):
            self.detail = self.auth.current_caller().denial(WRITE, key, None)
            if self.detail is not None:
                r.problem = FORBIDDEN
        if unlikely(<size_t>PyBytes_GET_SIZE(key) > self.limits.key_bytes
                    or <size_t>PyBytes_GET_SIZE(value) > self.limits.value_bytes) and not r.problem:
            self.check_sizes(PyBytes_GET_SIZE(key), PyBytes_GET_SIZE(value))
        if r.problem:
            return None
        if unlikely(self.params is not None or (
                post is not None and (post.ttl is not None or post.lease is not None))):
            command = self.txn_command(key, value, post)
            if command is None:
                return None
        elif r.kind == DELETE_KEY:
            command = (encode_delete(key) if r.condition == UNCONDITIONAL
                       else encode_delete_if(key, compare, r.revision))
        else:
            command = (encode_put(key, value) if r.condition == UNCONDITIONAL
                       else encode_put_if(key, value, compare, r.revision))
        return (command if likely(self.idempotency is None)
                else with_idempotency_key(command, self.idempotency))

    cdef bytes txn_command(self, bytes key, bytes value, object post):
        """Build the command for a write with a TTL, lease or lock. Return None on error."""
        cdef Request *r = &self.request
        cdef object revision = None if r.condition == UNCONDITIONAL else r.revision
        cdef bint exists = r.condition == IF_EXISTS
        try:
            params = self.params or {}
            if post is not None:
                params = {name: option
                          for name, option in ((b"ttl", post.ttl), (b"lease", post.lease))
                          if option is not None}
            if (b"lock" in params) != (b"token" in params):
                raise RequestError("lock and token must be given together; nothing was changed")
            if self.auth.is_checked:
                self.detail = self.auth.current_caller().denial(WRITE, key, params.get(b"lock"))
                if self.detail is not None:
                    r.problem = FORBIDDEN
                    return None
            fence = (params[b"lock"], params[b"token"]) if b"lock" in params else None
            r.fenced = fence is not None
            if r.kind == DELETE_KEY:
                return build_delete(key, revision, fence, exists)
            return build_put(key, value, revision, params.get(b"ttl"), params.get(b"lease"), fence,
                             exists)
        except RequestError as error:
            self.set_problem(BAD_JSON if r.kind == POST_KEY else BAD_QUERY, error)
            return None


cdef dict parse_parameters(bytes query, tuple names):
    """Parse a write's query. Raise RequestError for invalid, repeated or unknown parameters."""
    cdef dict found = {}
    cdef bytes field, name, value, text
    for field in query.split(b"&"):
        if not field:
            continue
        name, _, value = field.partition(b"=")
        text = unescaped(PyBytes_AS_STRING(value), PyBytes_GET_SIZE(value))
        if name not in names or name in found or text is None:
            raise RequestError(f"invalid parameter {field.decode(errors='replace')[:60]}: this "
                               f"write accepts {', '.join([n.decode() for n in names])}, each at "
                               "most once; nothing was changed")
        found[name] = text if name == b"lock" else as_number(name, text)
    return found


cdef object as_number(bytes name, bytes text):
    """Return the value as a number, or as text so that later validation rejects it."""
    try:
        return float(text) if name == b"ttl" else int(text)
    except ValueError:
        return text.decode(errors="replace")


# ------------------------------------------------------------------------------- for handlers
def by_name(list fields not None) -> dict:
    cdef dict headers = {}
    cdef bytes name, value
    for name, value in fields:
        key = name.decode("latin-1").lower()
        text = value.decode("latin-1").strip()
        headers[key] = f"{headers[key]}, {text}" if key in headers else text
    return headers


def query_parameters(str query not None, tuple names not None) -> dict:
    cdef dict found = {}
    cdef list given = []
    cdef bytes field, key, value
    cdef const char *sign
    cdef size_t n
    for field in query.replace("+", " ").encode("latin-1").split(b"&"):
        if not field:
            continue
        sign = <const char *>memchr(<const char *>field, c'=', len(field))
        n = len(field) if sign == NULL else sign - <const char *>field
        key = unescaped(field, n)
        value = b"" if sign == NULL else unescaped(sign + 1, len(field) - n - 1)
        if key is None or value is None:
            escape = re.search("%(?![0-9A-Fa-f]{2}).{0,2}", query)[0]
            raise RequestError(f"invalid escape {escape} in the query; write a literal % as %25")
        given.append(name := key.decode("utf-8", "replace"))
        found[name] = value
    for name in found:
        if name not in names:
            raise RequestError(
                f"unknown parameter {name}; this route accepts {', '.join(names) or 'none'}")
        if len(given) > len(found) and given.count(name) > 1:
            raise RequestError(
                f"the parameter {name} is given {given.count(name)} times; give it only once")
    return found


# ------------------------------------------------------------------------------------ headers
cdef int parse_header(Request *r, bytes name, bytes value) except -1:
    """Record a header in the request. Return a Deferred value if it is evaluated later."""
    cdef const char *p = PyBytes_AS_STRING(name)
    cdef Py_ssize_t n = PyBytes_GET_SIZE(name)
    if n == 4:
        if strncasecmp(p, b"host", 4) == 0:
            return HOST
    elif n == 6:
        if strncasecmp(p, b"accept", 6) == 0:
            if value != b"*/*":
                return ACCEPT
        elif strncasecmp(p, b"expect", 6) == 0:
            r.expects = equals_word(value, b"100-continue")
            if not r.expects:
                r.problem = NO_EXPECTATION
                r.expects = True            # the client is waiting for a response
        elif strncasecmp(p, b"origin", 6) == 0:
            return ORIGIN
    elif n == 7:
        if strncasecmp(p, b"upgrade", 7) == 0:
            r.has_upgrade = True
    elif n == 8:
        if strncasecmp(p, b"if-match", 8) == 0:
            return IF_MATCH
    elif n == 10:
        if strncasecmp(p, b"connection", 10) == 0:
            r.has_connection = True
        elif strncasecmp(p, b"user-agent", 10) == 0:
            if strncmp(PyBytes_AS_STRING(value), b"Mozilla/", 8) == 0:
                return USER_AGENT
    elif n == 13:
        if strncasecmp(p, b"if-none-match", 13) == 0:
            return IF_NONE_MATCH
        if strncasecmp(p, b"content-range", 13) == 0:
            r.partial = True
        elif strncasecmp(p, b"authorization", 13) == 0:
            return AUTHORIZATION
    elif n == 14:
        if strncasecmp(p, b"content-length", 14) == 0:
            r.has_length = True
            r.length = number(PyBytes_AS_STRING(value), PyBytes_GET_SIZE(value))
        elif strncasecmp(p, b"sec-fetch-site", 14) == 0:
            return FETCH_SITE
        elif strncasecmp(p, b"sec-fetch-mode", 14) == 0:
            return FETCH_MODE
    elif n == 15:
        if strncasecmp(p, b"idempotency-key", 15) == 0:
            r.keyed += 1
            return IDEMPOTENCY_KEY
        if strncasecmp(p, b"dengine-cluster", 15) == 0:
            return CLUSTER
    elif n == 16:
        if strncasecmp(p, b"dengine-deadline", 16) == 0:
            r.expires_ms = number(PyBytes_AS_STRING(value), PyBytes_GET_SIZE(value)) or UINT64_MAX
        elif strncasecmp(p, b"content-encoding", 16) == 0:
            r.compressed = r.compressed or not equals_word(value, b"identity")
        elif strncasecmp(p, b"proxy-connection", 16) == 0:
            r.has_connection = True         # the parser honors it like Connection
    elif n == 17:
        if strncasecmp(p, b"transfer-encoding", 17) == 0:
            r.other_coding = r.other_coding or r.chunked or not equals_word(value, b"chunked")
            r.chunked = True
    return NOTHING


cdef bint is_idempotency_key(bytes value) noexcept:
    """Return whether the value is 1 to 255 visible ASCII characters."""
    cdef const char *p = PyBytes_AS_STRING(value)
    cdef Py_ssize_t i, n = PyBytes_GET_SIZE(value)
    for i in range(n):
        if not c'!' <= p[i] <= c'~':
            return False
    return 0 < n <= 255


cdef bint equals_word(bytes value, bytes word) noexcept:
    """Compare a header value with a lowercase word, ignoring case and surrounding whitespace."""
    return value.strip().lower() == word


cdef int parse_condition(Request *r, bytes match, bytes none_match) except -1:
    """Set a write's condition from either If-Match (* or one revision) or If-None-Match: *."""
    if none_match is not None:
        r.condition = IF_REVISION
        if match is not None or none_match != b"*":
            r.problem = BAD_CONDITION
    elif match == b"*":
        r.condition = IF_EXISTS
    else:
        r.condition = IF_REVISION
        r.revision = if_match_revision(match)
        if r.revision == 0:
            r.problem = BAD_CONDITION
    return 0


cdef uint64_t number(const char *p, size_t n) noexcept nogil:
    """Parse a decimal number. Return UINT64_MAX if it is invalid or has more than 18 digits."""
    cdef uint64_t x = 0
    cdef size_t i
    while n > 0 and (p[n - 1] == c' ' or p[n - 1] == c'\t'):
        n -= 1
    if n == 0 or n > 18:
        return UINT64_MAX
    for i in range(n):
        if not c'0' <= p[i] <= c'9':
            return UINT64_MAX
        x = 10 * x + <uint64_t>(p[i] - c'0')
    return x


# ------------------------------------------------------------------------------------- target
cdef bytes parse_target(Request *r, bytes method, bytes target):
    """Set kind, policy and problem from the target. Return the key; None for POST or on error."""
    cdef const char *p = PyBytes_AS_STRING(target)
    cdef size_t n = PyBytes_GET_SIZE(target)
    cdef const char *mark
    cdef size_t query = n                   # offset of the query, after the question mark
    cdef int found
    if unlikely(n == 0 or p[0] != c'/'):    # absolute form, as sent to proxies
        target = path_of(target)
        if target is None:
            r.problem = NOT_FOUND
            return None
        return parse_target(r, method, target)
    if unlikely(memchr(p, c'#', n) != NULL):
        r.problem = BAD_TARGET
        return None
    mark = <const char *>memchr(p, c'?', n)
    if mark != NULL:
        query = mark - p + 1
        n = query - 1
    if n < 3 or memcmp(p, <const char *>b"/kv", 3) or n > 3 and p[3] != c'/':
        r.problem = NOT_FOUND
        return None
    found = parse_method(r, method, n > 3)
    if found:
        r.problem = found
        return None
    if query < <size_t>PyBytes_GET_SIZE(target):
        parse_query(r, p + query, PyBytes_GET_SIZE(target) - query)
    if n == 3:
        return None
    return parse_key(r, p + 4, n - 4)


cdef bint is_below_kv(bytes target) noexcept:
    """Return whether the target starts with /kv/."""
    return (PyBytes_GET_SIZE(target) > 3
            and memcmp(PyBytes_AS_STRING(target), <const char *>b"/kv/", 4) == 0)


cdef bytes path_of(bytes target):
    """Return the path and query of http://host/path?query, or None for any other form."""
    if target[:7].lower() != b"http://":
        return None
    return b"/" + target[7:].partition(b"/")[2]


cdef int parse_method(Request *r, bytes method, bint has_key) except -1:
    """Set the request kind. Return the Problem, or 0."""
    if has_key:
        if method == b"GET" or method == b"HEAD":
            r.kind = GET_KEY
        elif method == b"PUT":
            r.kind = PUT_KEY
        elif method == b"DELETE":
            r.kind = DELETE_KEY
        else:
            return METHOD_KEY
    elif method == b"POST":
        r.kind = POST_KEY
    else:
        return METHOD_KV
    return 0


cdef int parse_query(Request *r, const char *p, size_t n) except -1:
    """Parse a GET's query, which may only be consistency=...; writes use `parse_write_query`."""
    cdef bytes query = p[:n]
    if r.kind != GET_KEY:
        r.problem = BAD_QUERY if r.kind == POST_KEY else 0
    elif query == b"consistency=linearizable":
        r.policy = LINEARIZABLE
    elif query == b"consistency=lease":
        r.policy = LEASE
    elif query == b"consistency=eventual":
        r.policy = EVENTUAL
    elif query != b"consistency=":          # empty means the default, as on the other routes
        r.problem = BAD_QUERY
    return 0


cdef bytes parse_key(Request *r, const char *p, size_t n):
    cdef bytes key
    if n == 0:
        r.problem = EMPTY_KEY
        return None
    if memchr(p, c'%', n) == NULL:
        return PyBytes_FromStringAndSize(p, n)
    key = unescaped(p, n)
    if key is None:
        r.problem = BAD_TARGET
    return key


cdef bytes unescaped(const char *p, size_t n):
    """Decode percent escapes. Return None if one is invalid."""
    cdef bytes out = PyBytes_FromStringAndSize(NULL, n)
    cdef char *to = PyBytes_AS_STRING(out)
    cdef size_t i = 0
    cdef size_t size = 0
    cdef int high, low
    while i < n:
        if p[i] != c'%':
            to[size] = p[i]
            i += 1
        else:
            high = hex_digit(p[i + 1]) if n - i > 2 else -1
            low = hex_digit(p[i + 2]) if n - i > 2 else -1
            if high < 0 or low < 0:
                return None
            to[size] = <char>(high << 4 | low)
            i += 3
        size += 1
    return out if size == n else PyBytes_FromStringAndSize(to, size)


cdef int hex_digit(char c) noexcept nogil:
    """Return the value of a hex digit, or -1."""
    if c'0' <= c <= c'9':
        return c - c'0'
    c |= 0x20
    return c - c'a' + 10 if c'a' <= c <= c'f' else -1

"""From bytes to one request at a time, within limits.

This module decides what a request may be, what its path, query, headers and body ask for, and
which command that is. httptools parses; what it lets through and must not pass is refused here.
A request for anything but a key is for a handler in Python, which gets all of it. This module does
not know answers, the order of requests, or the store.
"""
cimport cython
from time import time_ns
from msgspec import UNSET
from httptools import HttpParserError, HttpParserUpgrade, HttpRequestParser

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport UINT64_MAX
from libc.string cimport memchr, memcmp, memset, strncmp

from dengine._core.base.interfaces cimport EVENTUAL, LEASE, LINEARIZABLE, likely, unlikely
from dengine._core.base.digest cimport digest
from dengine._core.http.access cimport READ, WRITE, Holder
from dengine._core.http.response cimport (BAD_CONDITION, BAD_FRAMING, BAD_HOST, BAD_IDEMPOTENCY,
                                        BAD_JSON, BAD_QUERY, BAD_REQUEST, BAD_TARGET, BAD_VERSION,
                                        BODY_TOO_LARGE, CLOSE, CODED_BODY, EMPTY_KEY, FORBIDDEN,
                                        HEADERS_TOO_LARGE, KEEP_ALIVE, KEY_TOO_LARGE, LINE_TOO_LONG,
                                        METHOD_KEY, METHOD_KV, NONE, NOT_FOUND, NO_EXPECTATION,
                                        NO_TOKEN, NO_UPGRADE, PART_OF_VALUE, TOO_BUSY,
                                        VALUE_TOO_LARGE)
from dengine._core.http.body cimport read_post
from dengine._core.http.headers cimport is_host, prefers_bytes, revision_of
from dengine._core.store.command cimport (EXISTS, IS_REVISION, encode_delete, encode_delete_if,
                                          encode_keyed, encode_put, encode_put_if)

from dengine._core.store.txn_builder import check_put, build_delete, build_put
from dengine.errors import RequestError, TooLargeError
from dengine._model.outcomes import OUTCOMES

cdef extern from "<strings.h>" nogil:
    int strncasecmp(const char *a, const char *b, size_t n)

cdef enum Kept:                 # headers whose value is looked at when the head is complete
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


class Stop(Exception):
    """Ends the parser's work on a connection: `fault` says why, or it had ended before."""


cdef class Listener:
    cdef int asked(self) except -1:
        raise NotImplementedError

    cdef int proceed(self) except -1:
        raise NotImplementedError


@cython.final
cdef class RequestReader:
    cdef int open(self) except -1:
        self.parser = HttpRequestParser(self)
        self.feed = self.parser.feed_data
        self.get_method = self.parser.get_method
        return 0

    cdef int close(self) except -1:
        self.parser = self.feed = self.get_method = self.listener = None
        self.target = self.key = self.idempotency = self.head = None
        self.forget_head()
        self.forget_body()
        return 0

    cdef int end(self, int problem) except -1:
        cdef str detail = self.exceeded(problem)
        cdef bint bare = self.phase == HEAD and self.get_method() == b"HEAD"
        memset(&self.request, 0, sizeof(Request))
        self.request.shape.persistence = CLOSE
        self.request.shape.bare = bare
        self.phase = ENDED
        self.target = self.key = self.idempotency = None
        self.forget_head()
        self.forget_body()
        self.detail = detail
        return 0

    cdef str exceeded(self, int problem):
        """Returns the detail of a problem that ends the connection, with the limit's numbers."""
        cdef const Limits *most = self.limits
        if problem == BODY_TOO_LARGE:
            size = (f"{self.request.length}" if self.request.length_said
                    and self.request.length != UINT64_MAX else f"more than {most.body_bytes}")
            return OUTCOMES["BODY_TOO_LARGE"].detail(
                f"the body has {size} bytes, and http.max_body_bytes is {most.body_bytes}")
        if problem == LINE_TOO_LONG and most.keys:
            row = OUTCOMES["LINE_TOO_LONG"]
            return row.detail(f"{row.what}, which is {most.line_bytes}")
        if problem == HEADERS_TOO_LARGE and most.keys:
            row = OUTCOMES["HEADERS_TOO_LARGE"]
            return row.detail(f"{row.what}, which are {most.headers} and {most.header_bytes}")
        return self.detail if problem == self.request.problem else None

    cdef void forget_body(self) noexcept:
        self.arriving[0] -= self.body_bytes
        self.body_bytes = 0
        self.body = None

    cdef int take(self, object data, size_t n) except -1:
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
                if error.__context__ is not None and not isinstance(error.__context__, Stop):
                    raise                   # not theirs: a callback of ours failed
                return self.fault or BAD_REQUEST
            if likely(left == 0):
                break
            fault = self.stay()
            if fault or <size_t>left == n:
                return fault
            data = data[left:]
            n -= left
        if likely(self.events != events):
            self.quiet = 0
            return 0
        self.quiet += n
        if self.phase == IDLE:
            self.phase = HEAD               # half a method
        if self.quiet > self.limits.header_bytes:
            return HEADERS_TOO_LARGE if self.phase == HEAD else BAD_REQUEST
        return 0

    cdef int stay(self) except -1:
        """A client would like another protocol, and does not get it (RFC 9110 7.8). Its parser left
        at the end of the head: a new one reads the body."""
        self.switches = False
        self.open()
        return self.take(b"POST / HTTP/1.1\r\n%b\r\n\r\n" % (
            b"Transfer-Encoding: chunked" if self.request.chunked
            else b"Content-Length: %d" % self.request.length), 0)

    # ------------------------------------------------------------------ from the parser
    def on_url(self, bytes part not None):
        cdef Request *r = &self.request
        self.events += 1
        if unlikely(self.phase == BODY):    # of `stay`
            return
        if self.phase == ENDED:
            raise Stop
        if likely(self.target is None):
            memset(r, 0, sizeof(Request))
            self.asker.hosts = 0
            self.phase = HEAD
        else:
            part = self.target + part
        self.target = part
        r.line_bytes = <uint32_t>PyBytes_GET_SIZE(part)
        if unlikely(r.line_bytes > self.limits.line_bytes):
            self.fault = LINE_TOO_LONG
            raise Stop
        if unlikely(not (self.limits.keys and is_below_kv(part)) or self.limits.traced):
            self.keep_fields()

    cdef int keep_fields(self) except -1:
        """The path may be a handler's, which gets all headers; so does who traces requests."""
        if (not self.limits.keys or self.target != b"/kv" or self.get_method() != b"POST"
                or self.limits.traced):
            self.fields = []
            self.kept = True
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
        cdef int kept
        if likely(self.phase == HEAD):      # else a trailer
            if unlikely(self.fields is not None):
                self.fields.append((name, value))
            kept = take_header(r, name, value)
            if kept == HOST:
                self.asker.hosts += 1
                self.asker.odd_host = not is_host(
                    PyBytes_AS_STRING(value), PyBytes_GET_SIZE(value))
                self.asker.host = value
            elif unlikely(kept):
                self.keep(kept, value)

    cdef int keep(self, int what, bytes value) except -1:
        """A list may come in several lines."""
        value = value.strip()
        if what == IDEMPOTENCY_KEY:
            self.idempotency = value
            return 0
        self.kept = True
        if what == ACCEPT:
            self.accept = value if self.accept is None else self.accept + b"," + value
        elif what == IF_MATCH:
            self.match = value if self.match is None else self.match + b"," + value
        elif what == IF_NONE_MATCH:
            self.none_match = value if self.none_match is None else self.none_match + b"," + value
        elif what == AUTHORIZATION:
            self.asker.authorization = value
        else:
            self.asker.of_browser = True
            if what == ORIGIN:
                self.asker.origin = value
            elif what == FETCH_SITE:
                self.asker.site = value
            elif what == FETCH_MODE:
                self.asker.mode = value
        return 0

    cdef int forget_head(self) except -1:
        self.kept = False
        self.accept = self.match = self.none_match = self.detail = self.fields = self.more = None
        self.respond = self.asker.origin = self.asker.site = self.asker.mode = None
        self.asker.authorization = None
        self.asker.of_browser = False
        return 0

    def on_headers_complete(self):
        cdef Request *r = &self.request
        self.events += 1
        if unlikely(self.phase == BODY):    # of `stay`
            return
        cdef bytes method = self.get_method()
        cdef bint stays = self.parser.should_keep_alive()
        cdef uint8_t expectation = r.problem        # one that cannot be met; 0: none
        if unlikely(self.limits.traced):
            self.head = time_ns(), method, self.target, self.fields
        self.fault = self.head_fault(stays, method)
        if unlikely(self.fault):
            raise Stop
        self.phase = BODY
        if unlikely(not stays or self.limits.last):
            r.shape.persistence = CLOSE
        r.shape.bare = method == b"HEAD"
        r.policy = self.limits.policy
        self.key = take_target(r, method, self.target)
        if unlikely(r.kind >= PUT_KEY and not r.problem and b"?" in self.target):
            self.take_more(self.target.partition(b"?")[2])
        if unlikely(r.problem or not self.limits.keys):
            self.look_up(method, expectation)
        if unlikely(r.refusal):
            r.problem = r.refusal
        elif unlikely(self.asker.guard is not None and not r.handled):
            self.look_at_rights()
        self.target = None
        if unlikely(self.kept or r.partial or r.compressed):
            self.weigh_head()
        if unlikely(r.problem):
            pass
        elif unlikely(r.keyed and r.kind != GET_KEY and not r.handled
                      and (r.keyed > 1 or not is_key(self.idempotency))):
            r.problem = BAD_IDEMPOTENCY
        elif self.key is not None and <size_t>PyBytes_GET_SIZE(self.key) > self.limits.key_bytes:
            self.check_sizes(PyBytes_GET_SIZE(self.key), 0)
        if unlikely(r.expects):
            if r.problem:                   # it sends no body before it hears
                self.fault = r.problem
                raise Stop
            self.listener.proceed()

    cdef int look_at_rights(self) except -1:
        """Of a request for a key. What a handler answers it decides for itself."""
        cdef Request *r = &self.request
        cdef Holder holder = self.asker.who()
        if not holder.name and self.asker.authorization is None:
            r.problem = NO_TOKEN
        elif not holder.name:                   # this node may not know the token yet
            self.respond = self.asker.guard.refuse
            r.handled = True
            r.kind = OTHER
            r.problem = NONE
            self.key = None
        elif self.key is not None and not r.problem:
            self.detail = holder.denial(READ if r.kind == GET_KEY else WRITE, self.key, None, None)
            if self.detail is not None:
                r.problem = FORBIDDEN
        return 0

    cdef int take_more(self, bytes query) except -1:
        """What the query of a write says, before its body comes."""
        try:
            self.more = said_in(query, (b"lock", b"token") if self.request.kind == DELETE_KEY
                                else (b"ttl", b"lease", b"lock", b"token"))
        except RequestError as error:
            self.explain(BAD_QUERY, error)
        return 0

    cdef int explain(self, int problem, object error) except -1:
        self.request.problem = problem
        self.detail = f"{str(error)[:1].upper()}{str(error)[1:]}"
        return 0

    cdef int check_sizes(self, size_t key_size, size_t value_size) except -1:
        try:
            check_put(key_size, value_size, self.limits.key_bytes, self.limits.value_bytes)
        except TooLargeError as error:
            self.explain(KEY_TOO_LARGE if error.outcome == "KEY_TOO_LARGE" else VALUE_TOO_LARGE,
                         error)
        return 0

    cdef int weigh_head(self) except -1:
        """What rare headers ask for, of a write or of a read."""
        cdef Request *r = &self.request
        if self.accept is not None:
            r.shape.raw = prefers_bytes(self.accept)
        if r.problem or r.kind == GET_KEY or r.handled:
            return 0
        if r.partial:
            r.problem = PART_OF_VALUE
        elif r.compressed:
            r.problem = CODED_BODY
        elif self.match is not None or self.none_match is not None:
            take_condition(r, self.match, self.none_match)
        return 0

    cdef int look_up(self, bytes method, uint8_t expectation) except -1:
        """Finds the handler of a request that compiled code does not serve, if there is one."""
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

    cdef int head_fault(self, bint stays, bytes method) except -1:
        """Where framing is in doubt, the Problem; 0: it is not."""
        cdef Request *r = &self.request
        if unlikely(not stays or r.connection_said):
            version = self.parser.get_http_version()
            if version == "1.0":
                if r.chunked:
                    return BAD_FRAMING
                if self.asker.hosts == 0:
                    self.asker.hosts = 1    # it may be missing there
                    self.asker.host = None  # of the request before
                r.expects = False
                r.shape.persistence = KEEP_ALIVE
            elif version != "1.1":
                return BAD_VERSION
        r.refusal = self.asker.authorise(method)
        if unlikely(r.refusal == BAD_HOST):
            return BAD_HOST                 # a proxy may have taken the request for another one
        if unlikely(r.coded or r.chunked and r.length_said):
            return BAD_FRAMING
        if unlikely(method == b"CONNECT"):
            return NO_UPGRADE
        self.switches = r.upgrade_said and self.parser.should_upgrade()
        if unlikely(r.length_said and r.length > self.limits.body_bytes):
            return BODY_TOO_LARGE
        return 0

    def on_chunk_header(self):
        self.events += 1

    def on_body(self, bytes part not None):
        self.events += 1
        self.body_bytes += PyBytes_GET_SIZE(part)
        self.arriving[0] += PyBytes_GET_SIZE(part)
        if unlikely(self.body_bytes > self.limits.body_bytes
                    or self.arriving[0] > self.limits.waiting_bytes):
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
        if unlikely(self.switches):         # its body is still to come: see `stay`
            return
        self.phase = ENDED if self.request.shape.persistence == CLOSE else IDLE
        self.listener.asked()
        self.key = self.idempotency = None
        if unlikely(self.kept or self.detail is not None or self.more is not None):
            self.forget_head()
            self.head = None
        self.forget_body()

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
            key = post.key.encode()
            value = post.value.encode()
        elif r.kind == PUT_KEY and self.body is not None:
            value = bytes(self.body)
        if PyBytes_GET_SIZE(key) == 0:
            r.problem = EMPTY_KEY
        elif unlikely(post is not None and self.asker.guard is not None):
            self.key = key
            self.detail = self.asker.who().denial(WRITE, key, None, None)
            if self.detail is not None:
                r.problem = FORBIDDEN
        if unlikely(<size_t>PyBytes_GET_SIZE(key) > self.limits.key_bytes
                    or <size_t>PyBytes_GET_SIZE(value) > self.limits.value_bytes) and not r.problem:
            self.check_sizes(PyBytes_GET_SIZE(key), PyBytes_GET_SIZE(value))
        if r.problem:
            return None
        if unlikely(self.more is not None or (
                post is not None and (post.ttl is not UNSET or post.lease is not UNSET))):
            command = self.script(key, value, post)
            if command is None:
                return None
        elif r.kind == DELETE_KEY:
            command = (encode_delete(key) if r.condition == UNCONDITIONAL
                       else encode_delete_if(key, compare, r.revision))
        else:
            command = (encode_put(key, value) if r.condition == UNCONDITIONAL
                       else encode_put_if(key, value, compare, r.revision))
        return command if likely(self.idempotency is None) else under(self.idempotency, command)

    cdef bytes script(self, bytes key, bytes value, object post):
        """The command of a write that names a time, a lease or a lock; None: wrongly."""
        cdef Request *r = &self.request
        cdef object revision = None if r.condition == UNCONDITIONAL else r.revision
        cdef bint exists = r.condition == IF_EXISTS
        try:
            more = self.more or {}
            if post is not None:
                more = {name: given for name, given in ((b"ttl", post.ttl), (b"lease", post.lease))
                        if given is not UNSET}
            if (b"lock" in more) != (b"token" in more):
                raise RequestError("lock and token belong together: nothing was changed; give both")
            if self.asker.guard is not None:
                self.detail = self.asker.who().denial(WRITE, key, more.get(b"lock"),
                                                      more.get(b"lease"))
                if self.detail is not None:
                    r.problem = FORBIDDEN
                    return None
            fence = (more[b"lock"], more[b"token"]) if b"lock" in more else None
            r.fenced = fence is not None
            if r.kind == DELETE_KEY:
                return build_delete(key, revision, fence, exists)
            return build_put(key, value, revision, more.get(b"ttl"), more.get(b"lease"), fence,
                              exists)
        except RequestError as error:
            self.explain(BAD_JSON if r.kind == POST_KEY else BAD_QUERY, error)
            return None


cdef dict said_in(bytes query, tuple names):
    """What the query of a write says. RequestError: something else than these."""
    cdef dict found = {}
    cdef bytes field, name, value, text
    for field in query.split(b"&"):
        name, _, value = field.partition(b"=")
        text = unescaped(PyBytes_AS_STRING(value), PyBytes_GET_SIZE(value))
        if name not in names or name in found or text is None:
            raise RequestError(f"{field.decode(errors='replace')[:60]} is no part of this write: "
                               "nothing was changed; use each of "
                               f"{', '.join([n.decode() for n in names])} at most once")
        found[name] = text if name == b"lock" else as_number(name, text)
    return found


cdef object as_number(bytes name, bytes text):
    """The number that it is, or the text, which is refused where the number is needed."""
    try:
        return float(text) if name == b"ttl" else int(text)
    except ValueError:
        return text.decode(errors="replace")


# ------------------------------------------------------------------------------------ headers
cdef int take_header(Request *r, bytes name, bytes value) except -1:
    """Notes what matters here; returns a Kept for what is looked at later."""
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
            r.expects = said(value, b"100-continue")
            if not r.expects:
                r.problem = NO_EXPECTATION
                r.expects = True            # of an answer
        elif strncasecmp(p, b"origin", 6) == 0:
            return ORIGIN
    elif n == 7:
        if strncasecmp(p, b"upgrade", 7) == 0:
            r.upgrade_said = True
    elif n == 8:
        if strncasecmp(p, b"if-match", 8) == 0:
            return IF_MATCH
    elif n == 10:
        if strncasecmp(p, b"connection", 10) == 0:
            r.connection_said = True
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
            r.length_said = True
            r.length = number(PyBytes_AS_STRING(value), PyBytes_GET_SIZE(value))
        elif strncasecmp(p, b"sec-fetch-site", 14) == 0:
            return FETCH_SITE
        elif strncasecmp(p, b"sec-fetch-mode", 14) == 0:
            return FETCH_MODE
    elif n == 15:
        if strncasecmp(p, b"idempotency-key", 15) == 0:
            r.keyed += 1
            return IDEMPOTENCY_KEY
    elif n == 16:
        if strncasecmp(p, b"content-encoding", 16) == 0:
            r.compressed = r.compressed or not said(value, b"identity")
        elif strncasecmp(p, b"proxy-connection", 16) == 0:
            r.connection_said = True        # the parser heeds it
    elif n == 17:
        if strncasecmp(p, b"transfer-encoding", 17) == 0:
            r.coded = r.coded or r.chunked or not said(value, b"chunked")
            r.chunked = True
    return NOTHING


cdef bint is_key(bytes value) noexcept:
    """1 to 255 visible characters."""
    cdef const char *p = PyBytes_AS_STRING(value)
    cdef Py_ssize_t i, n = PyBytes_GET_SIZE(value)
    for i in range(n):
        if not c'!' <= p[i] <= c'~':
            return False
    return 0 < n <= 255


cdef bytes under(bytes idempotency, bytes command):
    """The command under that key: what is equal but for the key is the same request."""
    return encode_keyed(command, digest(idempotency, 16) + digest(command, 8))


cdef bint said(bytes value, bytes word) noexcept:
    """Is the value this one word, whatever its case?"""
    return value.strip().lower() == word


cdef int take_condition(Request *r, bytes match, bytes none_match) except -1:
    """If-Match: * or the tag of one revision; If-None-Match: *; only one of them."""
    if none_match is not None:
        r.condition = IF_REVISION
        if match is not None or none_match != b"*":
            r.problem = BAD_CONDITION
    elif match == b"*":
        r.condition = IF_EXISTS
    else:
        r.condition = IF_REVISION
        r.revision = revision_of(match)
        if r.revision == 0:
            r.problem = BAD_CONDITION
    return 0


cdef uint64_t number(const char *p, size_t n) noexcept nogil:
    """The decimal number at p; UINT64_MAX: not one, or 19 digits and more."""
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
cdef bytes take_target(Request *r, bytes method, bytes target):
    """Decides kind, policy and problem. Returns the key; None on POST and with a problem."""
    cdef const char *p = PyBytes_AS_STRING(target)
    cdef size_t n = PyBytes_GET_SIZE(target)
    cdef const char *mark
    cdef size_t query = n                   # where it begins, behind the question mark
    cdef int found
    if unlikely(n == 0 or p[0] != c'/'):    # a proxy's absolute form
        target = path_of(target)
        if target is None:
            r.problem = NOT_FOUND
            return None
        return take_target(r, method, target)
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
    found = take_method(r, method, n > 3)
    if found:
        r.problem = found
        return None
    if query < <size_t>PyBytes_GET_SIZE(target):
        take_query(r, p + query, PyBytes_GET_SIZE(target) - query)
    if n == 3:
        return None
    return take_key(r, p + 4, n - 4)


cdef bint is_below_kv(bytes target) noexcept:
    """Has it the path of a key?"""
    return (PyBytes_GET_SIZE(target) > 3
            and memcmp(PyBytes_AS_STRING(target), <const char *>b"/kv/", 4) == 0)


cdef bytes path_of(bytes target):
    """The path and query of http://host/path?query; None: not of that form."""
    if target[:7].lower() != b"http://":
        return None
    return b"/" + target[7:].partition(b"/")[2]


cdef int take_method(Request *r, bytes method, bint has_key) except -1:
    """Sets the kind; returns the problem."""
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


cdef int take_query(Request *r, const char *p, size_t n) except -1:
    """consistency=…, once, of a GET; nothing else. That of a write: see `take_more`."""
    cdef bytes query = p[:n]
    if r.kind != GET_KEY:
        r.problem = BAD_QUERY if r.kind == POST_KEY else 0
    elif query == b"consistency=linearizable":
        r.policy = LINEARIZABLE
    elif query == b"consistency=lease":
        r.policy = LEASE
    elif query == b"consistency=eventual":
        r.policy = EVENTUAL
    else:
        r.problem = BAD_QUERY
    return 0


cdef bytes take_key(Request *r, const char *p, size_t n):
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
    """The bytes that percent escapes mean; None: an invalid one."""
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
    return PyBytes_FromStringAndSize(to, size)


cdef int hex_digit(char c) noexcept nogil:
    """Its value; -1: not one."""
    if c'0' <= c <= c'9':
        return c - c'0'
    c |= 0x20
    return c - c'a' + 10 if c'a' <= c <= c'f' else -1

"""Serializes responses: status lines, headers, values as JSON, and problem documents (RFC 9457).

The status, code and message of each problem come from the table in dengine/_model/outcomes.py and
are pre-rendered at import. When a response is sent is up to server.pyx.
"""
from http import HTTPStatus
from wsgiref.handlers import format_date_time

from msgspec.json import encode

cimport cython
from cpython.unicode cimport PyUnicode_AsUTF8
from libc.stdint cimport int64_t
from libc.stdlib cimport free
from libc.string cimport memset

from dengine._core.base.interfaces cimport MISSING, OK, STATUSES
from dengine._core.base.memory cimport grown
from dengine._core.store.command cimport DELETE, DELETE_IF, GET
from dengine._core.store.tree cimport item_drop, item_hold

from dengine._core.base.interfaces import Status
from dengine._model.outcomes import OUTCOMES, Data, names_by_status, sentence
from dengine._system.unpatched import time

cdef enum:
    INITIAL_BYTES = 1024        # of a buffer; glibc allocates up to this size fastest

SAFE = f"{sentence(Data.UNCHANGED.value)}."
# Python before 3.13 has the pre-RFC 9110 phrases for these three.
REASONS = {int(status): status.phrase for status in HTTPStatus} | {
    413: "Content Too Large", 414: "URI Too Long", 422: "Unprocessable Content"}
cdef dict STATUS_LINES = {status: f"HTTP/1.1 {status} {reason}\r\nDate: ".encode()
                          for status, reason in REASONS.items()}


cdef dict number_outcomes():
    """Number the outcomes: by their Problem member if they have one, else from FIRST_UNNAMED."""
    cdef int next_number = FIRST_UNNAMED
    cdef dict numbers = {}
    for name in OUTCOMES:
        if name in Problem.__members__:
            numbers[name] = int(Problem[name])
        else:
            numbers[name] = next_number
            next_number += 1
    if next_number > PROBLEMS:
        raise ValueError(f"too many outcomes ({next_number}); raise PROBLEMS in http/response.pxd")
    return numbers


NUMBERS = number_outcomes()
ROWS = {NUMBERS[name]: row for name, row in OUTCOMES.items()}

# Per problem: the status line, the other headers, and the body without its closing brace.
cdef enum:                      # bytes of the response to a write, without the revision's digits
    PUT_BODY = 13               # {"revision":}
    DELETE_BODY = 25            # {"revision":,"deleted":1}

cdef list PROBLEM_BYTES = [None] * PROBLEMS
cdef char date[29]              # cached Date header (RFC 9110): Sun, 06 Nov 1994 08:49:37 GMT
cdef uint8_t width[128]         # encoded length of each ASCII character in a JSON string
cdef uint8_t letter[128]        # character after the backslash, where width is 2
cdef const char *HEX = "0123456789abcdef"
cdef const char *BASE64 = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"
cdef char pairs[4096][2]        # the base64 of each 12 bits


cdef uint8_t[STATUSES] PROBLEM_OF       # maps a Waiter's status to a Problem


# ---------------------------------------------------------------------------------- responses
cdef int put_outcome(Out *out, Shape shape, uint8_t op, int status, uint64_t revision,
                     const Item *item) except -1:
    cdef bint deletes = op == DELETE or op == DELETE_IF
    if deletes and (status == OK or status == MISSING):
        put_written(out, shape, revision, status == OK)
        return NONE
    if unlikely(status != OK):
        put_problem(out, shape, PROBLEM_OF[status], revision)
    elif op == GET:
        put_value(out, shape, item, revision)
    else:
        put_written(out, shape, revision, -1)
    return PROBLEM_OF[status]


cdef int put_value(Out *out, Shape shape, const Item *item, uint64_t revision) except -1:
    """Write a value as JSON or raw bytes. `revision` is the store revision."""
    cdef int coding = put_value_head(out, shape, item, revision)
    if shape.head_only:
        return 0
    put_part(out, coding, item.data + item.key_size, item.value_size)
    return 0 if coding == AS_BYTES else put_c(out, b"\"}")


cdef int put_value_head(Out *out, Shape shape, const Item *item, uint64_t revision) except -1:
    """Write everything that precedes the value. Return its Coding."""
    cdef size_t n = item.value_size
    cdef int64_t size
    put_head(out, b"HTTP/1.1 200 OK\r\nDate: ", shape)
    put_tag(out, shape, item, revision)
    if shape.raw:
        put_length(out, b"\r\nContent-Type: application/octet-stream", n)
        return AS_BYTES
    size = text_size(<const uint8_t *>item.data + item.key_size, n)
    if size < 0:
        put_length(out, b"\r\nContent-Type: application/json", (n + 2) // 3 * 4 + 19)
        if not shape.head_only:
            put_c(out, b"{\"value_base64\":\"")
        return AS_BASE64
    put_length(out, b"\r\nContent-Type: application/json", size + 12)
    if not shape.head_only:
        put_c(out, b"{\"value\":\"")
    return AS_TEXT if <size_t>size == n else AS_ESCAPED


cdef int put_part(Out *out, int coding, const char *p, size_t n) except -1:
    """Write part of a value. For AS_BASE64, all parts but the last must be multiples of 3 bytes."""
    if likely(coding <= AS_TEXT):
        return put(out, p, n)
    if coding == AS_ESCAPED:
        return put_text(out, <const uint8_t *>p, n)
    return put_base64(out, <const uint8_t *>p, n)


cdef int put_item(Out *out, const Item *item, bint with_value) except -1:
    put_field(out, b"{\"key", item.data, item.key_size)
    if with_value:
        put_field(out, b",\"value", item.data + item.key_size, item.value_size)
    put_c(out, b",\"revision\":")
    put_number(out, item.mod_revision)
    return put_c(out, b"}")


cdef int put_field(Out *out, const char *name, const char *p, size_t n) except -1:
    cdef int64_t size = text_size(<const uint8_t *>p, n)
    put_c(out, name)
    put_c(out, b"\":\"" if size >= 0 else b"_base64\":\"")
    put_part(out, AS_BASE64 if size < 0 else AS_TEXT if <size_t>size == n else AS_ESCAPED, p, n)
    return put_c(out, b"\"")


cdef LargeResponse large(const Item *item, uint64_t revision):
    cdef LargeResponse self = LargeResponse.__new__(LargeResponse)
    self.item = <Item *>item
    self.revision = revision
    item_hold(self.item)
    return self


@cython.final
cdef class LargeResponse:
    def __dealloc__(self):
        item_drop(self.item)

    cdef bint put_next(self, Out *out, Shape shape) except -1:
        cdef size_t n
        if not self.started:
            self.coding = put_value_head(out, shape, self.item, self.revision)
            self.started = True
        n = min(self.item.value_size - self.at, <size_t>PIECE // 3 * 3)
        put_part(out, self.coding, self.item.data + self.item.key_size + self.at, n)
        self.at += n
        if self.at < self.item.value_size:
            return True
        if self.coding != AS_BYTES:
            put_c(out, b"\"}")
        return False


cdef int put_tag(Out *out, Shape shape, const Item *item, uint64_t revision) except -1:
    """Write the caching and revision headers. The ETag is the key's revision, with a leading 0 for
    raw bytes, so that the representations differ but parse to the same number."""
    put_c(out, b"Cache-Control: no-store\r\nVary: Accept\r\nETag: \"")
    if shape.raw:
        put_c(out, b"0")
    put_number(out, item.mod_revision)
    put_c(out, b"\"\r\nDengine-Revision: ")
    return put_number(out, revision)


cdef int put_not_modified(Out *out, Shape shape, const Item *item, uint64_t revision) except -1:
    put_head(out, b"HTTP/1.1 304 Not Modified\r\nDate: ", shape)
    put_tag(out, shape, item, revision)
    return put_c(out, b"\r\n\r\n")


cdef int put_written(Out *out, Shape shape, uint64_t revision, int deleted) except -1:
    """Write the response to a write. `deleted` is 0 or 1 for a DELETE, and -1 otherwise."""
    cdef size_t digits
    put_head(out, b"HTTP/1.1 200 OK\r\nDate: ", shape)
    if deleted < 0:
        put_c(out, b"ETag: \"")
        put_number(out, revision)
        put_c(out, b"\"\r\n")
    put_c(out, b"Dengine-Revision: ")
    digits = put_number(out, revision)
    put_length(out, b"\r\nContent-Type: application/json",
               digits + (PUT_BODY if deleted < 0 else DELETE_BODY))
    put_c(out, b"{\"revision\":")
    put_number(out, revision)
    if deleted >= 0:
        put_c(out, b",\"deleted\":1" if deleted else b",\"deleted\":0")
    return put_c(out, b"}")


cdef int put_problem(Out *out, Shape shape, int problem, uint64_t revision) except -1:
    cdef bytes line, headers, body
    line, headers, body = PROBLEM_BYTES[problem]
    if problem == CONFLICTED:
        body = b"%s,\"revision\":%d}" % (body, revision)
    else:
        body = body + b"}"
    put_head(out, line, shape)
    put(out, headers, len(headers))
    if problem == NO_KEY:
        put_c(out, b"Dengine-Revision: ")
        put_number(out, revision)
        put_c(out, b"\r\n")
    put_length(out, b"Content-Type: application/problem+json", len(body))
    return 0 if shape.head_only else put(out, body, len(body))


cdef int put_detailed(Out *out, Shape shape, int problem, str detail, str cause="") except -1:
    cdef bytes line, headers, body = problem_json(ROWS[problem], detail, cause)
    line, headers, _ = PROBLEM_BYTES[problem]
    put_head(out, line, shape)
    put(out, headers, len(headers))
    put_length(out, b"Content-Type: application/problem+json", len(body))
    return 0 if shape.head_only else put(out, body, len(body))


cdef bytes problem_json(object row, str detail, str cause):
    fields = {"type": f"urn:dengine:problem:{row.code}", "title": REASONS[row.http],
              "status": row.http, "detail": f"{detail}.", "code": row.code}
    if cause := cause or row.cause:
        fields["cause"] = cause
    return encode(fields)


cdef int put_translated(Out *out, Shape shape, int problem, str detail, object translate) except -1:
    cdef bytes headers, body
    _, headers, _ = PROBLEM_BYTES[problem]
    row = ROWS[problem]
    status, body = translate(row.http, detail or row.detail())
    put_head(out, STATUS_LINES[status], shape)
    put(out, headers, len(headers))
    put_length(out, b"Content-Type: application/json", len(body))
    return 0 if shape.head_only else put(out, body, len(body))


cdef int put_explained(Out *out, Shape shape, int status, str what, str cause="") except -1:
    cdef int problem = PROBLEM_OF[status]
    put_detailed(out, shape, problem, ROWS[problem].detail(what), cause)
    return problem


def head_of(writer, response, size) -> bytes:
    cdef Out out = Out(NULL, 0, 0)
    try:
        put_head(&out, STATUS_LINES[response.status], Shape(OMITTED, False, False, NULL))
        put_header(&out, "Content-Type", response.content_type)
        put_c(&out, b"Cache-Control: no-store\r\n")
        if size is not None:
            put_c(&out, b"Content-Length: ")
            put_number(&out, size)
            put_c(&out, b"\r\n")
        elif not writer.is_http10:
            put_c(&out, b"Transfer-Encoding: chunked\r\n")
        if writer.closes:
            put_c(&out, b"Connection: close\r\n")
        if cluster := writer.cluster:
            put_header(&out, "Dengine-Cluster", cluster)
        for name, value in response.headers.items():
            put_header(&out, name, value)
        put_c(&out, b"\r\n")
        return pop_since(&out, 0)
    finally:
        free(out.data)


cpdef int refresh_date() except -1:
    cdef bytes now = format_date_time(time()).encode()
    memcpy(date, <const char *>now, sizeof(date))
    return 0


# -------------------------------------------------------------------------------------- parts
cdef int put_head(Out *out, const char *line, Shape shape) except -1:
    """Write the status line and the Date, Dengine-Cluster and Connection headers."""
    put_c(out, line)
    put(out, date, sizeof(date))
    if unlikely(shape.cluster != NULL):
        put_c(out, b"\r\nDengine-Cluster: ")
        put_c(out, shape.cluster)
    if likely(shape.persistence == OMITTED):
        return put_c(out, b"\r\n")
    if shape.persistence == CLOSE:
        return put_c(out, b"\r\nConnection: close\r\n")
    return put_c(out, b"\r\nConnection: keep-alive\r\n")


cdef int put_header(Out *out, str name, str value) except -1:
    put_c(out, PyUnicode_AsUTF8(name))
    put_c(out, b": ")
    put_c(out, PyUnicode_AsUTF8(value))
    return put_c(out, b"\r\n")


cdef int put_length(Out *out, const char *content_type, size_t n) except -1:
    """Write Content-Type, Content-Length and the blank line that ends the head."""
    put_c(out, content_type)
    put_c(out, b"\r\nContent-Length: ")
    put_number(out, n)
    return put_c(out, b"\r\n\r\n")


cdef int put_number(Out *out, uint64_t n) except -1:
    """Write n in decimal. Return the number of digits."""
    cdef char digits[20]
    cdef int at = sizeof(digits)
    while True:
        at -= 1
        digits[at] = <char>(c'0' + n % 10)
        n //= 10
        if n == 0:
            break
    put(out, digits + at, sizeof(digits) - at)
    return <int>sizeof(digits) - at


cdef int grow(Out *out, size_t n) except -1:
    out.data = <char *>grown(out.data, out.size + n, &out.capacity, 1, INITIAL_BYTES)
    return 0


# --------------------------------------------------------------------------------------- JSON
cdef int64_t text_size(const uint8_t *p, size_t n) noexcept nogil:
    """Return the length of p as JSON string content, or -1 if it is not UTF-8."""
    cdef size_t i = plain_prefix(p, n)
    cdef int64_t size = i
    cdef size_t k
    while i < n:
        if likely(p[i] < 0x80):
            size += width[p[i]]
            i += 1
        else:
            k = rune_size(p + i, n - i)
            if k == 0:
                return -1
            size += k
            i += k
    return size


cdef inline size_t plain_prefix(const uint8_t *p, size_t n) noexcept nogil:
    """Skip ASCII that needs no escaping, eight bytes at a time. Return the number of bytes."""
    cdef uint64_t word, ones = 0x0101010101010101
    cdef size_t i = 0
    while n - i >= sizeof(word):
        memcpy(&word, p + i, sizeof(word))
        # Each term sets a byte's top bit: for non-ASCII, a control character, " and \.
        if (word | (word - ones * 0x20) | ((word ^ ones * 0x22) - ones)
                | ((word ^ ones * 0x5C) - ones)) & ones * 0x80:
            break
        i += sizeof(word)
    return i


cdef size_t rune_size(const uint8_t *p, size_t n) noexcept nogil:
    """Return the length of the non-ASCII character at p, or 0 if it is not UTF-8 (RFC 3629)."""
    cdef size_t size = 2 if p[0] < 0xE0 else 3 if p[0] < 0xF0 else 4
    cdef size_t i
    if p[0] < 0xC2 or p[0] > 0xF4 or n < size:
        return 0
    for i in range(1, size):
        if p[i] & 0xC0 != 0x80:
            return 0
    if p[0] == 0xE0 and p[1] < 0xA0 or p[0] == 0xED and p[1] > 0x9F:    # overlong, surrogate
        return 0
    if p[0] == 0xF0 and p[1] < 0x90 or p[0] == 0xF4 and p[1] > 0x8F:    # overlong, too high
        return 0
    return size


cdef int put_text(Out *out, const uint8_t *p, size_t n) except -1:
    """Write the UTF-8 text p as JSON string content, without quotes."""
    cdef size_t from_, i = 0
    cdef char escape[6]
    while i < n:
        from_ = i
        while i < n and (p[i] >= 0x80 or width[p[i]] == 1):
            i += 1
        put(out, <const char *>p + from_, i - from_)
        if i == n:
            break
        if width[p[i]] == 2:
            escape[0] = c'\\'
            escape[1] = letter[p[i]]
        else:
            memcpy(escape, <const char *>b"\\u00", 4)
            escape[4] = HEX[p[i] >> 4]
            escape[5] = HEX[p[i] & 15]
        put(out, escape, width[p[i]])
        i += 1
    return 0


cdef int put_base64(Out *out, const uint8_t *p, size_t n) except -1:
    """Write p in base64, several times as fast as binascii and without its two copies."""
    cdef size_t size = (n + 2) // 3 * 4
    cdef uint8_t last[3]
    if out.size + size > out.capacity:
        grow(out, size)
    cdef char *to = out.data + out.size
    out.size += size
    while n >= 3:
        encode_group(to, p)
        to = to + 4
        p = p + 3
        n = n - 3
    if n:
        last = [p[0], p[1] if n == 2 else 0, 0]
        encode_group(to, last)
        memset(to + n + 1, c'=', 3 - n)
    return 0


cdef inline void encode_group(char *to, const uint8_t *p) noexcept:
    cdef unsigned int bits = p[0] << 16 | p[1] << 8 | p[2]
    memcpy(to, pairs[bits >> 12], 2)
    memcpy(to + 2, pairs[bits & 4095], 2)


# ------------------------------------------------------------------------------------ at import
def title(int problem) -> tuple[int, str]:
    """Return the HTTP status and code of a problem; (200, "ok") for NONE."""
    return ROWS[problem][:2] if problem else (200, "ok")


cdef int build_tables() except -1:
    cdef int i
    for i in range(128):
        width[i] = 6 if i < 32 else 1
    for i, to in zip(b'"\\\b\f\n\r\t', b'"\\bfnrt'):
        width[i] = 2
        letter[i] = to
    for i in range(4096):
        pairs[i][0] = BASE64[i >> 6]
        pairs[i][1] = BASE64[i & 63]
    for i, row in ROWS.items():
        body = problem_json(row, row.detail(), "").removesuffix(b"}")
        headers = "Cache-Control: no-store\r\n" + row.headers + (
            f"Retry-After: {row.wait_s}\r\n" if row.wait_s else "")
        PROBLEM_BYTES[i] = STATUS_LINES[row.http], headers.encode(), body
    for i, name in names_by_status(Status.__members__).items():
        PROBLEM_OF[i] = NUMBERS[name]
    refresh_date()
    return 0


build_tables()

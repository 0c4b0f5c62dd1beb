"""Encodes and decodes Protocol Buffers (proto3) messages, as described by tables of fields.

Only the types that etcd's API uses are supported. Unknown fields are skipped.
"""
from types import SimpleNamespace

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.dict cimport PyDict_Update
from cpython.long cimport PyLong_AsUnsignedLongLongMask
from cpython.unicode cimport PyUnicode_DecodeUTF8
from libc.stdint cimport SIZE_MAX, int64_t, uint8_t, uint64_t
from libc.stdlib cimport free
from libc.string cimport memcpy, memmove

from dengine._core.base.fields cimport Reader, read_from, take_bytes, take_u8
from dengine._core.http.response cimport Out, put

cdef enum:
    MAX_DEPTH = 64              # nested messages
    MAX_ELEMENTS = 30000        # messages and list elements: three for each operation of a txn
    ELEMENT_BYTES = 512         # memory that a decoded message takes, without its strings
    VARINT_BYTES = 10           # the longest encoding of an integer

cdef enum WireType:
    VARINT = 0
    FIXED64 = 1
    DELIMITED = 2
    FIXED32 = 5

cdef enum Kind:
    INT
    BOOL
    ENUM
    BYTES
    TEXT
    MESSAGE

cdef dict SCALARS = {"int": (INT, 0), "bool": (BOOL, False), "bytes": (BYTES, b""),
                     "text": (TEXT, "")}


class DecodeError(ValueError):
    """The data is not a valid message."""


class TooManyElements(DecodeError):
    """The decoded message would take too much memory."""


@cython.final
cdef class Field:
    cdef str name
    cdef uint64_t number
    cdef Kind kind
    cdef bint repeated
    cdef uint64_t choices       # for an ENUM, the number of its values
    cdef Codec codec            # for a MESSAGE


@cython.final
cdef class Codec:
    """The encoder and decoder of one message type."""

    cdef dict by_name
    cdef dict by_number
    cdef dict defaults

    def __cinit__(self):
        self.by_name = {}
        self.by_number = {}
        self.defaults = {}

    def add_field(self, str name not None, uint64_t number, kind, bint repeated):
        cdef Field field = Field.__new__(Field)
        field.name = name
        field.number = number
        field.repeated = repeated
        if isinstance(kind, Codec):
            field.kind = MESSAGE
            field.codec = kind
            default = None
        elif isinstance(kind, int):
            field.kind = ENUM
            field.choices = kind
            default = 0
        else:
            field.kind, default = SCALARS[kind]
        self.by_name[name] = self.by_number[number] = field
        self.defaults[name] = () if repeated else default

    def decode(self, bytes data not None):
        cdef Reader r
        cdef size_t elements = 0
        read_from(&r, PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data))
        message = self.read(&r, 0, &elements)
        return message, PyBytes_GET_SIZE(data) + elements * ELEMENT_BYTES

    def encode(self, dict fields not None, size_t max_bytes=SIZE_MAX):
        cdef Out out = Out(NULL, 0, 0)
        try:
            self.write(&out, fields, max_bytes)
            return PyBytes_FromStringAndSize(out.data, out.size)
        finally:
            free(out.data)

    # ------------------------------------------------------------------------------------ decoding
    cdef object read(self, Reader *r, int depth, size_t *elements):
        cdef object message = SimpleNamespace()
        cdef dict found = message.__dict__
        cdef uint64_t tag
        cdef Field field
        cdef Reader packed
        if depth > MAX_DEPTH:
            raise DecodeError(f"messages are nested more than {MAX_DEPTH} levels deep")
        count_element(elements)
        PyDict_Update(found, self.defaults)
        while r.at < r.end:
            tag = take_varint(r)
            field = self.by_number.get(tag >> 3)
            if field is None:
                skip(r, tag)
            elif tag & 7 == wire_type(field):
                store(found, field, read_value(field, r, depth, elements), elements)
            elif tag & 7 == DELIMITED and field.repeated:
                take_delimited(r, &packed)
                while packed.at < packed.end:
                    store(found, field, read_value(field, &packed, depth, elements), elements)
            else:
                raise DecodeError(f"the field {field.name} has the wrong wire type {tag & 7}")
        return message

    # ------------------------------------------------------------------------------------ encoding
    cdef int write(self, Out *out, dict fields, size_t max_bytes) except -1:
        cdef Field field
        for name, value in fields.items():
            field = self.by_name[name]
            if value is None:
                continue
            if not field.repeated:
                if field.kind == MESSAGE or value:
                    write_value(out, field, value)
                continue
            for each in value:
                write_value(out, field, each)
                if out.size >= max_bytes and iter(value) is value:
                    break
        return 0


cdef inline uint64_t wire_type(Field field) noexcept:
    return VARINT if field.kind < BYTES else DELIMITED


cdef object read_value(Field field, Reader *r, int depth, size_t *elements):
    """Return the next value, or None for an unknown value of an enum."""
    cdef uint64_t number
    cdef Reader inner
    if field.kind < BYTES:
        number = take_varint(r)
        if field.kind == BOOL:
            return number != 0
        return None if field.kind == ENUM and number >= field.choices else <int64_t>number
    take_delimited(r, &inner)
    if field.kind == MESSAGE:
        return field.codec.read(&inner, depth + 1, elements)
    if field.kind == TEXT:
        return PyUnicode_DecodeUTF8(<const char *>inner.at, inner.end - inner.at, "replace")
    return PyBytes_FromStringAndSize(<const char *>inner.at, inner.end - inner.at)


cdef int store(dict found, Field field, object value, size_t *elements) except -1:
    if field.repeated and field.kind != MESSAGE:
        count_element(elements)
    if value is None:
        return 0
    if not field.repeated:
        found[field.name] = value
    elif found[field.name]:
        found[field.name].append(value)
    else:
        found[field.name] = [value]
    return 0


cdef int count_element(size_t *elements) except -1:
    elements[0] += 1
    if elements[0] > MAX_ELEMENTS:
        raise TooManyElements(f"the message has more than {MAX_ELEMENTS} elements")
    return 0


cdef int skip(Reader *r, uint64_t tag) except -1:
    cdef Reader ignored
    if tag >> 3 == 0 or tag & 7 not in (VARINT, FIXED64, DELIMITED, FIXED32):
        raise DecodeError(f"invalid tag {tag}")
    if tag & 7 == VARINT:
        take_varint(r)
    elif tag & 7 == DELIMITED:
        take_delimited(r, &ignored)
    else:
        take_bytes(r, 8 if tag & 7 == FIXED64 else 4)
    return check(r)


cdef uint64_t take_varint(Reader *r) except? 0:
    cdef uint64_t number = 0
    cdef uint8_t byte
    cdef int i
    for i in range(VARINT_BYTES):
        byte = take_u8(r)
        number |= <uint64_t>(byte & 127) << 7 * i
        if byte < 128:
            check(r)
            return number
    raise DecodeError(f"an integer is longer than {VARINT_BYTES} bytes")


cdef int take_delimited(Reader *r, Reader *inner) except -1:
    cdef uint64_t size = take_varint(r)
    cdef const char *at = take_bytes(r, size)
    check(r)
    read_from(inner, at, size)
    return 0


cdef inline int check(const Reader *r) except -1:
    if r.bad:
        raise DecodeError("the message is truncated")
    return 0


cdef int write_value(Out *out, Field field, object value) except -1:
    cdef bytes data
    put_varint(out, field.number << 3 | wire_type(field))
    if field.kind < BYTES:
        return put_varint(out, PyLong_AsUnsignedLongLongMask(value))
    if field.kind == MESSAGE:
        return write_nested(out, field.codec, value)
    data = value.encode() if field.kind == TEXT else value
    put_varint(out, len(data))
    return put(out, PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data))


cdef int write_nested(Out *out, Codec codec, dict fields) except -1:
    """Write a message, and then insert its length before it."""
    cdef char length[VARINT_BYTES]
    cdef size_t start = out.size, size, n
    codec.write(out, fields, SIZE_MAX)
    size = out.size - start
    n = to_varint(length, size)
    put(out, length, n)
    memmove(out.data + start + n, out.data + start, size)
    memcpy(out.data + start, length, n)
    return 0


cdef int put_varint(Out *out, uint64_t number) except -1:
    cdef char encoded[VARINT_BYTES]
    return put(out, encoded, to_varint(encoded, number))


cdef inline size_t to_varint(char *to, uint64_t number) noexcept:
    cdef size_t n = 0
    while number >= 128:
        to[n] = <char>(number | 128)
        number >>= 7
        n += 1
    to[n] = <char>number
    return n + 1

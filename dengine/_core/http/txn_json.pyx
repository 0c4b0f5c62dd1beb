"""Converts the JSON of POST /txn to and from Python values. store/txn_builder validates them."""
from msgspec.json import decode

from libc.stdint cimport int64_t, uint64_t
from libc.stdlib cimport free

from dengine._core.http.response cimport LARGE, Out, pop_since, put_c, put_field, put_number

from dengine._core.http.body import from_base64
from dengine.errors import RequestError

cdef enum:
    DEPTH = 7                   # JSON nesting down to a comparison in a nested transaction

EXAMPLE = '{"compare": [{"key": "a", "revision": 5}], "then": [{"delete": {"key": "a"}}]}'
cdef frozenset LISTS = frozenset(("compare", "then", "otherwise"))
cdef dict SHORT_NAMES = {"key_base64": "key", "value_base64": "value"}     # saves making them
# The start of each result that has a single field.
cdef dict FIELDS = {"delete": b'{"deleted":', "count": b'{"count":', "add": b'{"value":',
                    "delete_range": b'{"deleted":', "touch": b'{"touched":'}


def read_txn(bytes body not None) -> tuple:
    cdef object data = decode(body)
    if type(data) is not dict or not LISTS.issuperset(data):
        raise RequestError("the body must be an object with only compare, then and otherwise; "
                           f"nothing was changed. Send an object such as {EXAMPLE}")
    if b'_base64"' in body or b"\\" in body:    # a name may have escapes
        decode_base64_fields(data, 0)
    cdef dict lists = data
    return lists.get("compare") or (), lists.get("then") or (), lists.get("otherwise") or ()


cdef int decode_base64_fields(object data, int depth) except -1:
    """Replace NAME_base64 fields with decoded NAME fields. Excess nesting is rejected later."""
    cdef list encoded = []
    cdef str name, short
    if depth <= DEPTH and type(data) is list:
        for value in <list>data:
            decode_base64_fields(value, depth + 1)
    elif depth <= DEPTH and type(data) is dict:
        for name, value in (<dict>data).items():
            if name.endswith("_base64"):
                encoded.append(name)
            elif type(value) is not str:
                decode_base64_fields(value, depth + 1)
        for name in encoded:
            if (value := (<dict>data).pop(name)) is not None:
                short = SHORT_NAMES.get(name) or name.removesuffix("_base64")
                (<dict>data)[short] = decode_field(name, short, value, (<dict>data).get(short))
    return 0


cdef bytes decode_field(str name, str short, object encoded, object text):
    cdef bytes decoded
    try:
        decoded = from_base64(encoded)
    except (AttributeError, ValueError):
        raise RequestError(f"{name[:60]} is not valid base64; nothing was changed. Encode it, or "
                           f"send {short[:60]} as text") from None
    if text is None or text == "":              # some languages send every field of a struct
        return decoded
    if type(text) is str and decoded in (b"", text.encode()):
        return text.encode()
    raise RequestError(f"{short[:60]} and {name[:60]} differ; nothing was changed. Send only one")


def response_parts(then, otherwise, bint succeeded, revision, uint64_t number,
                   list results) -> list:
    cdef Out out = Out(NULL, 0, 0)
    cdef list parts = []
    try:
        put_scalar(&out, b'{"succeeded":', succeeded)
        put_scalar(&out, b',"revision":', revision)
        put_scalar(&out, b',"number":', <int64_t>number)
        if results is None:
            put_c(&out, b',"results":null}')
        else:
            put_results(&out, parts, then if succeeded else otherwise, results, revision)
        parts.append(pop_since(&out, 0))
        return parts
    finally:
        free(out.data)


cdef int put_results(Out *out, list parts, operations, list results, revision) except -1:
    """Write the last field of a transaction's object, and close it."""
    cdef Py_ssize_t i
    put_c(out, b',"results":[')
    for i, result in enumerate(results):
        if i:
            put_c(out, b",")
        # An operation is a dict with exactly one item.
        for name, fields in (<dict?>operations[i]).items():
            put_result(out, parts, name, fields, result, revision)
    return put_c(out, b"]}")


cdef int put_result(Out *out, list parts, str name, dict fields, result, revision) except -1:
    cdef Py_ssize_t i
    if name == "put":
        put_unsigned(out, b'{"revision":', revision)
        return put_c(out, b"}")
    if name == "get" or name == "entry":
        return put_c(out, b"null") if result is None else put_row(out, parts, result)
    if name == "txn":
        put_scalar(out, b'{"succeeded":', result[0])
        return put_results(out, parts, fields.get("then" if result[0] else "otherwise"), result[1],
                           revision)
    if name == "items" or name == "keys":
        put_c(out, b'{"items":[')
        for i, row in enumerate(result):
            if i:
                put_c(out, b",")
            put_row(out, parts, row)
        return put_c(out, b"]}")
    put_scalar(out, FIELDS[name], result)
    return put_c(out, b"}")


cdef int put_row(Out *out, list parts, tuple row) except -1:
    """Write a row of a short response. Leave others to be encoded as the client reads."""
    cdef bytes key, value
    key, value, revision, created, version, lease = row
    if parts or out.size + (0 if value is None else <size_t>len(value)) > LARGE // 2:
        parts += pop_since(out, 0), row
        return 0
    put_field(out, b'{"key', key, len(key))
    if value is not None:
        put_field(out, b',"value', value, len(value))
    put_unsigned(out, b',"revision":', revision)
    put_unsigned(out, b',"created":', created)
    put_unsigned(out, b',"version":', version)
    if lease:
        put_unsigned(out, b',"lease":', lease)
    return put_c(out, b"}")


cdef int put_scalar(Out *out, const char *before, value) except -1:
    """Write a bool or an integer."""
    put_c(out, before)
    if type(value) is bool:
        return put_c(out, b"true" if value else b"false")
    if value < 0:
        put_c(out, b"-")
    return put_number(out, abs(value))


cdef inline int put_unsigned(Out *out, const char *before, uint64_t value) except -1:
    put_c(out, before)
    return put_number(out, value)

"""Validates the arguments of a transaction and encodes it.

Arguments are validated as they are read, so a malformed command is never proposed.
"""
from datetime import timedelta

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.dict cimport PyDict_Next
from cpython.long cimport PyLong_AsLongLongAndOverflow, PyLong_CheckExact
from cpython.object cimport PyObject
from libc.stdint cimport int64_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.stdlib cimport free
from libc.string cimport memcpy, memset

from dengine._core.base.digest cimport digest
from dengine._core.base.fields cimport Reader, read_from
from dengine._core.base.interfaces cimport MAX_COMMAND, MAX_KEY, unlikely
from dengine._core.base.memory cimport grown
from dengine._core.store.command cimport (COMMAND_HEADER, KEYED_BYTES, PUT, TXN, Command,
                                          check_size, command_decode, encode_keyed, take_change,
                                          text)
from dengine._core.store.scan cimport after, lower_of
from dengine._core.store.txn_codec cimport (ADD, CLEAR, COUNT, CREATED, EQUAL, GREATER, LEASED,
                                            LESS, LIST, MAX_OPERATIONS, MODIFIED, NEST, NEWEST,
                                            NOT_EQUAL, OLDEST, ONLY_COUNT, ONLY_KEYS, READ, REMOVE,
                                            REPORT_FOUND, REVERSE, SET, TIMED, TIME_BYTES, TOUCH,
                                            TOUCHES, TTL, VALUE, VERSION, CompareHeader, Operation,
                                            OperationHeader, Parts, TxnHeader, take_operation,
                                            take_parts)

from dengine._model.names import WAITERS, masked
from dengine._model.outcomes import failure
from dengine.errors import InvariantError, RequestError, RevisionError, TooLargeError

cdef enum:
    MAX_TXN_BYTES = MAX_COMMAND - KEYED_BYTES   # leaves space for an Idempotency-Key
    INITIAL_SIZE = 512          # bytes; the buffer doubles as it fills
    EXISTENCE = 100             # pseudo-target in TARGETS, encoded as a VERSION comparison

cdef uint64_t MAX_TTL_MS = 100 * 366 * <uint64_t>86400000
cdef dict TARGETS = {"value": VALUE, "version": VERSION, "created": CREATED, "revision": MODIFIED,
                     "lease": LEASED, "exists": EXISTENCE, "count": COUNT, "newest": NEWEST,
                     "oldest": OLDEST}
cdef dict RELATIONS = {"=": EQUAL, "!=": NOT_EQUAL, ">": GREATER, "<": LESS}
cdef str UNCHANGED = "; nothing was changed"
cdef frozenset BOUNDS = frozenset(("prefix", "start", "end"))
cdef frozenset RANGE = BOUNDS | {"limit", "reverse"}
cdef dict FIELDS = {
    "put": frozenset(("key", "value", "ttl", "lease")), "delete": frozenset(("key",)),
    "get": frozenset(("key",)), "entry": frozenset(("key",)), "items": RANGE, "keys": RANGE,
    "count": BOUNDS, "delete_range": BOUNDS | {"limit"}, "add": frozenset(("key", "n", "ttl")),
    "touch": frozenset(("key", "ttl")), "txn": frozenset(("compare", "then", "otherwise"))}


cdef class TxnBuilder:
    """Writes one command, part by part, in the layout of txn_codec.pxd."""

    cdef char *data
    cdef size_t size
    cdef size_t capacity
    cdef size_t header_at       # offset of the current TxnHeader
    cdef int part               # current part: 0 comparisons, 1 `then`, 2 `otherwise`
    cdef size_t part_at
    cdef uint32_t count         # comparisons and operations
    cdef uint8_t flags          # TIMED and TOUCHES, as the operations so far require them
    cdef bint takes_pairs       # see PackedOperations

    def __dealloc__(self):
        free(self.data)

    cdef int reserve(self, size_t n) except -1:
        if unlikely(self.size + n > MAX_TXN_BYTES):
            raise TooLargeError(f"the transaction exceeds {MAX_TXN_BYTES} bytes; split it up")
        if self.size + n > self.capacity:
            self.data = <char *>grown(self.data, self.size + n, &self.capacity, 1, INITIAL_SIZE)
        return 0

    cdef int write(self, const void *p, size_t n) except -1:
        self.reserve(n)
        memcpy(self.data + self.size, p, n)
        self.size += n
        return 0

    cdef int open(self, uint8_t flags) except -1:
        """Write a TxnHeader, and start its list of comparisons."""
        cdef TxnHeader b
        if self.size == 0:
            self.reserve(COMMAND_HEADER)
            memset(self.data, 0, COMMAND_HEADER)
            self.data[0] = TXN
            self.size = COMMAND_HEADER
        memset(&b, 0, sizeof(b))
        b.flags = flags
        self.header_at = self.size
        self.part = 0
        self.write(&b, sizeof(b))
        self.part_at = self.size
        return 0

    cdef int next_part(self) except -1:
        """Finish the current part: first the comparisons, then `then`, then `otherwise`."""
        cdef TxnHeader *b = <TxnHeader *>(self.data + self.header_at)
        cdef uint32_t n = <uint32_t>(self.size - self.part_at)
        if self.part == 0:
            b.compares = n
        elif self.part == 1:
            b.then = n
        else:
            b.otherwise = n
        self.part += 1
        self.part_at = self.size
        return 0

    cdef int add(self, const void *head, size_t n, bytes key, bytes end, bytes value) except -1:
        self.count += 1
        if unlikely(self.count > MAX_OPERATIONS):
            raise TooLargeError(f"the transaction has more than {MAX_OPERATIONS} comparisons and "
                                "operations; split it up")
        self.reserve(n + PyBytes_GET_SIZE(key) + (0 if end is None else PyBytes_GET_SIZE(end))
                     + (0 if value is None else PyBytes_GET_SIZE(value)))
        memcpy(self.data + self.size, head, n)
        self.size += n
        self.append(key)
        if end is not None:
            self.append(end)
        if value is not None:
            self.append(value)
        return 0

    cdef void append(self, bytes part) noexcept:
        """Append `part` to space that is already reserved."""
        memcpy(self.data + self.size, PyBytes_AS_STRING(part), PyBytes_GET_SIZE(part))
        self.size += PyBytes_GET_SIZE(part)

    cdef int compare(self, uint8_t target, uint8_t relation, bint ranged, bytes key, bytes end,
                     bytes value, uint64_t number) except -1:
        cdef CompareHeader a
        a.target = target
        a.relation = relation
        a.ranged = ranged
        a.zero = 0
        a.key_size = <uint16_t>PyBytes_GET_SIZE(key)
        a.end_size = 0 if end is None else <uint16_t>PyBytes_GET_SIZE(end)
        a.value_size = 0 if value is None else <uint32_t>PyBytes_GET_SIZE(value)
        a.number = number
        return self.add(&a, sizeof(a), key, end, value)

    cdef int operation(self, uint8_t kind, uint8_t flags, bytes key, bytes end, bytes value,
                       uint64_t number) except -1:
        cdef OperationHeader m
        self.flags |= (TIMED if flags & TTL else 0) | (TOUCHES if kind == TOUCH else 0)
        m.kind = kind
        m.flags = flags
        m.key_size = <uint16_t>PyBytes_GET_SIZE(key)
        m.end_size = 0 if end is None else <uint16_t>PyBytes_GET_SIZE(end)
        m.zero = 0
        m.value_size = 0 if value is None else <uint32_t>PyBytes_GET_SIZE(value)
        m.number = number
        return self.add(&m, sizeof(m), key, end, value)

    cdef bytes command(self):
        cdef uint64_t time = 0
        self.write(&time, TIME_BYTES)
        (<TxnHeader *>(self.data + COMMAND_HEADER)).flags |= self.flags
        return PyBytes_FromStringAndSize(self.data, self.size)


# --------------------------------------------------------------------------------- single writes
def build_put(key, value, if_revision=None, ttl=None, lease=None, fence=None,
              bint exists=False) -> bytes:
    """Encode a put with options. With `exists`, the key must exist, at any revision."""
    cdef TxnBuilder builder = begin_single_write(key, if_revision, fence, None, exists)
    set_key(builder, key, value, ttl, lease)
    return finish(builder)


def build_delete(key, if_revision=None, fence=None, bint exists=False) -> bytes:
    """Encode a delete with the same conditions as `build_put`."""
    cdef TxnBuilder builder = begin_single_write(key, if_revision, fence, None, exists)
    builder.operation(REMOVE, 0, key_of(key), None, None, 0)
    return finish(builder)


def build_add(key, n=1, ttl=None) -> bytes:
    """Encode a command that adds `n` to the integer stored at `key`."""
    cdef TxnBuilder builder = begin_single_write(None, None, None)
    add_to(builder, key, n, ttl)
    return finish(builder)


def build_delete_range(prefix, start, end, limit) -> bytes:
    """Encode a delete of the first `limit` keys of a range. With 0 it only reports the revision."""
    cdef TxnBuilder builder = begin_single_write(None, None, None)
    cdef dict d = {"prefix": prefix, "start": start, "end": end}
    if limit == 0 and not isinstance(limit, bool):
        delete_bounds(d)
    else:
        clear(builder, {**d, "limit": limit})
    return finish(builder)


def build_batch(bytes batch not None, dict if_revisions not None, fence=None) -> bytes:
    """Re-encode a BATCH as a transaction that is conditional on revisions and a fence."""
    cdef TxnBuilder builder = begin_single_write(None, None, fence, if_revisions)
    cdef Command c
    cdef Reader r
    cdef uint32_t _
    if command_decode(PyBytes_AS_STRING(batch), PyBytes_GET_SIZE(batch), &c):
        raise InvariantError("malformed batch command")
    r = c.changes
    for _ in range(c.count):
        take_change(&r, &c)
        builder.operation(SET if c.op == PUT else REMOVE, 0, c.key[:c.key_size], None,
                          c.value[:c.value_size], 0)
    return finish(builder)


cdef TxnBuilder begin_single_write(object key, object if_revision, object fence, dict more=None,
                                   bint exists=False):
    """Return a builder with the comparisons of a single write: the fence, then the revisions."""
    cdef TxnBuilder builder = TxnBuilder.__new__(TxnBuilder)
    builder.open(REPORT_FOUND)
    if fence is not None:
        compare_fence(builder, fence)
    if exists:
        builder.compare(VERSION, GREATER, False, key_of(key), None, None, 0)
    elif if_revision is not None:
        builder.compare(MODIFIED, EQUAL, False, key_of(key), None, None, revision_of(if_revision))
    if more is not None:
        for key, if_revision in more.items():
            builder.compare(MODIFIED, EQUAL, False, key_of(key), None, None,
                            revision_of(if_revision))
    builder.next_part()
    return builder


cdef bytes finish(TxnBuilder builder):
    builder.next_part()
    builder.next_part()
    return builder.command()


cdef int compare_fence(TxnBuilder builder, object fence) except -1:
    """Add the comparison that checks `fence`, a pair of lock name and fencing token.

    Each contender for a lock has a key, and the oldest key holds it (see _api/locks/).
    Token 0 is rejected because it would match a lock that is not held.
    """
    cdef bytes waiters
    if not isinstance(fence, (tuple, list)) or len(fence) != 2:
        raise RequestError("fence must be a held lock or a (name, token) pair, not "
                           f"{short_repr(fence)}")
    waiters = bound({"lock": key_of(fence[0]) + WAITERS}, "lock")
    builder.compare(OLDEST, EQUAL, True, waiters, after(waiters), None,
                    check_integer(fence[1], "token", 1, 2**64 - 1))
    return 0


cpdef bytes with_idempotency_key(bytes command, bytes idempotency):
    """The command's digest is included so that reuse of the key for another write is detected."""
    return encode_keyed(command, digest(idempotency, 16) + digest(command, 8))


# ------------------------------------------------------------------------ configured server limits
cpdef object check_put(size_t key_size, size_t value_size, size_t key_bytes, size_t value_bytes):
    if key_size > key_bytes:
        raise failure("KEY_TOO_LARGE",
                      what=f"the key has {key_size} bytes, and limits.key_bytes is {key_bytes}")
    if value_size > value_bytes:
        raise failure("VALUE_TOO_LARGE", what=(
            f"the value has {value_size} bytes, and limits.value_bytes is {value_bytes}"))


def check_puts(bytes command not None, size_t key_bytes, size_t value_bytes):
    cdef Command c
    if command_decode(PyBytes_AS_STRING(command), PyBytes_GET_SIZE(command), &c) or c.op != TXN:
        raise InvariantError("the command is not a transaction")
    check_branches(c.changes, key_bytes, value_bytes)


cdef int check_branches(Reader r, size_t key_bytes, size_t value_bytes) except -1:
    cdef Parts parts
    cdef Reader inner
    cdef Operation op
    take_parts(&r, &parts)
    while take_operation(&parts.then, &op) or take_operation(&parts.otherwise, &op):
        if op.head.kind == NEST:
            read_from(&inner, op.value, op.head.value_size)
            check_branches(inner, key_bytes, value_bytes)
        elif op.head.kind == SET or op.head.kind == ADD:
            check_put(op.head.key_size, op.head.value_size if op.head.kind == SET else 0, key_bytes,
                      value_bytes)
    return 0


# ---------------------------------------------------------------------------------- from dicts
def build_txn(compare, then, otherwise, bint takes_pairs=False) -> bytes:
    """Encode a transaction. Comparisons and operations are dicts, as in the JSON body of /txn."""
    cdef TxnBuilder builder = TxnBuilder.__new__(TxnBuilder)
    builder.takes_pairs = takes_pairs
    write_branches(builder, compare, then, otherwise, False)
    return builder.command()


cdef int write_branches(TxnBuilder builder, object compare, object then, object otherwise,
                        bint nested) except -1:
    cdef Py_ssize_t i
    builder.open(0)
    for i, spec in enumerate(as_list(compare, "compare", nested)):
        try:
            read_comparison(builder, spec)
        except (RequestError, TypeError, ValueError, OverflowError) as error:
            raise locate_error(error, f"compare[{i}]", nested) from None
    builder.next_part()
    read_operations(builder, as_list(then, "then", nested), "then", nested)
    builder.next_part()
    read_operations(builder, as_list(otherwise, "otherwise", nested), "otherwise", nested)
    builder.next_part()
    return 0


cdef object as_list(object x, str name, bint nested):
    if x is None:
        return ()
    if not isinstance(x, (list, tuple)):
        message = f"{name} must be a list of dicts, not {short_repr(x)}"
        raise RequestError(message if nested else message + UNCHANGED)      # see locate_error
    return x


cdef int read_operations(TxnBuilder builder, object operations, str name, bint nested) except -1:
    cdef Py_ssize_t i
    for i, spec in enumerate(operations):
        try:
            read_operation(builder, spec, nested)
        except (RequestError, TypeError, ValueError, OverflowError) as error:
            raise locate_error(error, f"{name}[{i}]", nested) from None
    return 0


cdef object locate_error(object error, str where, bint nested):
    """Return a copy of `error` whose message says where in the transaction it occurred."""
    kind = TooLargeError if isinstance(error, TooLargeError) else RequestError
    if nested:                                  # the enclosing transaction completes the message
        located = kind(str(error))
        located.inner_path = f".{where}"
    else:
        located = kind(f"in {where}{getattr(error, 'inner_path', '')}: {error}{UNCHANGED}")
    located.outcome = getattr(error, "outcome", "")
    return located


cdef inline str field_name(object name):
    if unlikely(type(name) is not str) and name is not None:    # None is an unknown field
        raise RequestError("field names must be strings")
    return <str>name


cdef int read_comparison(TxnBuilder builder, object spec) except -1:
    cdef str name, field = None
    cdef object argument, known, key_argument = None, expected = None
    cdef uint8_t target = 0, relation = EQUAL
    cdef bint ranged = True, bounded = False
    cdef bytes key, end = None, value = None
    cdef uint64_t number
    cdef PyObject *given_name
    cdef PyObject *given_value
    cdef Py_ssize_t position = 0
    if builder.takes_pairs and type(spec) is tuple:
        key_argument, expected = <tuple>spec
        return builder.compare(MODIFIED, EQUAL, False, key_of(key_argument), None, None,
                               check_unsigned(expected, "revision", 0, <uint64_t>-1))
    if not isinstance(spec, dict):
        raise RequestError(f"{short_repr(spec)} is not a comparison; use a dict such as "
                           '{"key": "a", "revision": 5}')
    while PyDict_Next(spec, &position, &given_name, &given_value):
        name = field_name(<object>given_name)
        argument = <object>given_value
        if name == "key":
            key_argument = argument
            ranged = False
        elif (known := TARGETS.get(name)) is not None:
            if field is not None:
                raise RequestError(f"cannot compare both {field} and {name}; use one dict for each")
            field = name
            target = known
            expected = argument
        elif name in BOUNDS:
            bounded = True
        else:
            raise RequestError(f"unknown comparison field {quoted_name(name)}; use key, or prefix, "
                               f"start and end, with one of {', '.join(TARGETS)}")
    if field is None:
        raise RequestError("nothing to compare; add one of " + ", ".join(TARGETS))
    if ranged:
        key, end = bounds_of(<dict>spec)
    elif bounded:
        raise RequestError("key cannot be combined with prefix, start or end")
    else:
        key = key_of(key_argument)
    if target == EXISTENCE:
        if not isinstance(expected, bool):
            raise RequestError(f"exists must be true or false, not {short_repr(expected)}")
        return builder.compare(VERSION, GREATER if expected else EQUAL, ranged, key, end, None, 0)
    if target >= COUNT and not ranged:
        raise RequestError(f"{field} requires a range; use prefix, or start and end")
    if isinstance(expected, dict):
        expected = parse_relation(field, <dict>expected, &relation)
    if target == VALUE:
        value = text(expected)
        check_size(1, PyBytes_GET_SIZE(value))
        return builder.compare(target, relation, ranged, key, end, value, 0)
    number = check_unsigned(expected, field, 0, <uint64_t>-1)
    if target == OLDEST and relation == EQUAL and number == 0 and key.endswith(WAITERS):
        raise RequestError('0 is not a fencing token; pass the token of the held lock, or compare '
                           '"exists" with false to test that the lock is free')
    return builder.compare(target, relation, ranged, key, end, None, number)


cdef object parse_relation(str field, dict expected, uint8_t *relation):
    """Parse a dict such as {">": 3}: set `relation`, and return the operand."""
    cdef PyObject *sign
    cdef PyObject *value
    cdef Py_ssize_t position = 0
    if len(expected) == 1 and PyDict_Next(expected, &position, &sign, &value):
        name = <object>sign
        operand = <object>value
        if (known := RELATIONS.get(name)) is not None:
            relation[0] = known
            return operand
    raise RequestError(f"invalid {field} comparison; use one of =, !=, > "
                       f'and <, as in {{"{field}": {{">": 3}}}}')


cdef int read_operation(TxnBuilder builder, object spec, bint nested) except -1:
    cdef PyObject *key
    cdef PyObject *value
    cdef Py_ssize_t position = 0
    if builder.takes_pairs and type(spec) is tuple:
        name, argument = <tuple>spec
        if argument is None:
            return builder.operation(REMOVE, 0, key_of(name), None, None, 0)
        return set_key(builder, name, argument, None, None)
    if not isinstance(spec, dict) or len(<dict>spec) != 1:
        raise RequestError(f"{short_repr(spec)} is not an operation; use a dict with one of "
                           f"{', '.join(FIELDS)}, "
                           'such as {"get": {"key": "a"}}')
    PyDict_Next(spec, &position, &key, &value)  # much faster than items()
    name = <object>key
    argument = <object>value
    return read_named(builder, field_name(name), argument, nested)


cdef int read_named(TxnBuilder builder, str name, object argument, bint nested) except -1:
    cdef object key, value
    cdef dict d
    if name == "put" and type(argument) is dict and len(<dict>argument) == 2:       # fast path
        d = <dict>argument
        key = d.get("key")
        value = d.get("value")
        if key is not None and value is not None:
            return set_key(builder, key, value, None, None)
    if name == "get" and type(argument) is dict and len(<dict>argument) == 1:       # likewise
        if (key := (<dict>argument).get("key")) is not None:
            return builder.operation(READ, 0, key_of(key), None, None, 0)
    if name not in FIELDS:
        raise RequestError(f"unknown operation {quoted_name(name)}; use one of {', '.join(FIELDS)}")
    if not isinstance(argument, dict):
        raise RequestError(f"{name} must be a dict with {', '.join(FIELDS[name])}, not "
                           f"{short_repr(argument)}")
    d = <dict>argument
    for field in d:
        if field not in <frozenset>FIELDS[name]:
            raise RequestError(f"{name} has no field {quoted_name(field)}; use "
                               f"{', '.join(FIELDS[name])}")
    if name == "put":
        return set_key(builder, d.get("key"), d.get("value"), d.get("ttl"), d.get("lease"))
    if name == "add":
        return add_to(builder, d.get("key"), d.get("n", 1), d.get("ttl"))
    if name == "delete":
        return builder.operation(REMOVE, 0, key_of(d.get("key")), None, None, 0)
    if name == "get" or name == "entry":
        return builder.operation(READ, 0, key_of(d.get("key")), None, None, 0)
    if name == "touch":
        value = d.get("ttl")
        return builder.operation(TOUCH, 0 if value is None else TTL, key_of(d.get("key")), None,
                                 None, 0 if value is None else milliseconds(value))
    if name == "delete_range":
        return clear(builder, d)
    if name == "txn":
        return nest(builder, d, nested)
    return list_range(builder, name, d)


cdef int set_key(TxnBuilder builder, object key, object value, object ttl, object lease) except -1:
    cdef bytes k = key_of(key)
    cdef bytes v
    if value is None:
        raise RequestError("a put requires a value")
    v = text(value)
    check_size(PyBytes_GET_SIZE(k), PyBytes_GET_SIZE(v))
    if ttl is not None:
        if lease is not None:
            raise RequestError("ttl and lease are mutually exclusive")
        return builder.operation(SET, TTL, k, None, v, milliseconds(ttl))
    return builder.operation(SET, 0, k, None, v, 0 if lease is None else check_integer(
        getattr(lease, "id", lease), "lease", 1, 2**63 - 1))


cdef int add_to(TxnBuilder builder, object key, object n, object ttl) except -1:
    cdef int overflow = 1
    cdef int64_t number = PyLong_AsLongLongAndOverflow(n, &overflow) if PyLong_CheckExact(n) else 0
    if overflow:
        number = check_integer(n, "n", -2**63, 2**63 - 1)
    return builder.operation(ADD, 0 if ttl is None else TTL, key_of(key), None,
                             PyBytes_FromStringAndSize(<char *>&number, sizeof(number)),
                             0 if ttl is None else milliseconds(ttl))


cdef int clear(TxnBuilder builder, dict d) except -1:
    cdef bytes low, high
    low, high = delete_bounds(d)
    return builder.operation(CLEAR, 0, low, high, None, limit_of(d))


cdef tuple delete_bounds(dict d):
    """Return the bounds of a range delete, which must have at least one."""
    if not (d.get("prefix") or d.get("start") or d.get("end")):
        raise RequestError("a range without bounds would delete all keys; pass a prefix, start "
                           "or end")
    if d.get("end") is not None and not bound(d, "end"):
        raise RequestError("end is empty; omit it to delete the keys without an upper bound")
    return bounds_of(d)


cdef int list_range(TxnBuilder builder, str name, dict d) except -1:
    cdef uint8_t flags = 0
    cdef bytes low, high
    cdef object reverse = d.get("reverse", False)
    if not isinstance(reverse, bool):
        raise RequestError(f"reverse must be true or false, not {short_repr(reverse)}")
    if reverse:
        flags |= REVERSE
    if name == "keys":
        flags |= ONLY_KEYS
    elif name == "count":
        flags |= ONLY_COUNT
    low, high = bounds_of(d)
    return builder.operation(LIST, flags, low, high, None, limit_of(d))


cdef int nest(TxnBuilder builder, dict d, bint nested) except -1:
    """Encode a nested transaction separately, and add it as the value of a NEST operation."""
    cdef TxnBuilder inner
    cdef bytes body
    if nested:
        raise RequestError("transactions can be nested only one level deep")
    inner = TxnBuilder.__new__(TxnBuilder)
    inner.count = builder.count
    write_branches(inner, d.get("compare"), d.get("then"), d.get("otherwise"), True)
    body = PyBytes_FromStringAndSize(inner.data + COMMAND_HEADER, inner.size - COMMAND_HEADER)
    builder.count = inner.count
    builder.flags |= inner.flags
    return builder.operation(NEST, 0, b"", None, body, 0)


# ------------------------------------------------------------------------------------ arguments
cdef uint64_t revision_of(object x) except? 0:
    try:
        return check_unsigned(x, "if_revision", 0, <uint64_t>-1)
    except RequestError as error:
        raise RevisionError(*error.args) from None


cdef bytes key_of(object key):
    cdef bytes k
    if key is None:
        raise RequestError("a key is required")
    k = text(key)
    check_size(PyBytes_GET_SIZE(k), 0)
    return k


cdef tuple bounds_of(dict d):
    """Return (inclusive lower bound, exclusive upper bound or None) from prefix, start and end."""
    cdef bytes prefix = bound(d, "prefix"), start = bound(d, "start"), end = bound(d, "end")
    cdef bytes low = max(prefix, start), high = lower_of(end, after(prefix))
    if high is not None and low >= high:
        raise RequestError("the range ends before it begins; end is the exclusive upper bound")
    return low, high


cdef bytes bound(dict d, str name):
    cdef object argument = d.get(name)
    cdef bytes b = b"" if argument is None else text(argument)
    if PyBytes_GET_SIZE(b) > MAX_KEY:
        raise TooLargeError(f"{name} is too long: {len(b)} bytes, the limit is {MAX_KEY}")
    return b


cdef uint64_t limit_of(dict d) except? 0:
    """Return the range's limit, or 0 if it has none."""
    cdef object limit = d.get("limit")
    return 0 if limit is None else check_integer(limit, "limit", 1, 2**63 - 1)


cdef uint64_t check_unsigned(object x, str name, uint64_t minimum, uint64_t maximum) except? 0:
    """Like `check_integer`, with a fast path for non-negative ints."""
    cdef int overflow
    cdef long long n
    if PyLong_CheckExact(x):
        n = PyLong_AsLongLongAndOverflow(x, &overflow)
        if overflow == 0 and n >= 0 and minimum <= <uint64_t>n <= maximum:
            return n
    return check_integer(x, name, minimum, maximum)


cdef object check_integer(object x, str name, object minimum, object maximum):
    """Return `x` if it is an integer in the range and not a bool, else raise RequestError."""
    try:
        if not isinstance(x, bool) and minimum <= x.__index__() <= maximum:
            return x.__index__()
    except (AttributeError, TypeError):
        pass
    raise RequestError(f"{name} must be an integer from {minimum} to {maximum}, not "
                       f"{short_repr(x)}")


cdef uint64_t milliseconds(object ttl) except? 0:
    if isinstance(ttl, timedelta):
        ttl = ttl.total_seconds()
    try:
        # Compare first, since multiplying a str or a list would repeat it.
        if not isinstance(ttl, bool) and ttl > 0 and 1 <= ttl * 1000 <= MAX_TTL_MS:
            return <uint64_t>(ttl * 1000)
    except (TypeError, ArithmeticError):
        pass
    raise RequestError("ttl must be a number of seconds from 0.001 to 100 years, not "
                       f"{short_repr(ttl)}")


cdef str short_repr(object x):
    """Show a number, and only the type of anything else, which may hold keys and values."""
    if x is None or isinstance(x, float) or (isinstance(x, int) and x.bit_length() <= 128):
        return repr(x)
    return f"this {type(x).__name__}"


cdef str quoted_name(object name):
    """Quote an unknown name. A caller may have put a key in its place."""
    if not isinstance(name, str):
        return short_repr(name)
    return repr((masked(name) if "/" in name else name)[:60])

"""The bytes of a transaction, from what a program says: see script.pxd.

It decides what an argument may be, and how large a transaction may become.
"""
from reprlib import Repr

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.long cimport PyLong_AsLongLongAndOverflow, PyLong_CheckExact
from libc.stdint cimport uint16_t
from libc.stdlib cimport free
from libc.string cimport memcpy, memset

from dengine._core.base.interfaces cimport MAX_COMMAND, MAX_KEY, unlikely
from dengine._core.base.digest cimport digest
from dengine._core.base.fields cimport Reader, read_from
from dengine._core.base.memory cimport grown
from dengine._core.store.command cimport (COMMAND_HEADER, KEYED_BYTES, PUT, TXN, Command,
                                          check_size, command_decode, encode_keyed, take_change,
                                          text)
from dengine._core.store.scan cimport after, lower_of
from dengine._core.store.txn_codec cimport (ABOVE, ADD, BELOW, CHANGED, CLEAR, COUNT, CREATED, EQUAL,
                                        LEASED, LIST, MAX_STEPS, NEST, NEWEST, OLDEST, ONLY_COUNT,
                                        ONLY_KEYS, READ, REMOVE, REVERSE, SET, TIMED, TIME_BYTES,
                                        TTL, UNEQUAL, VALUE, VERSION, Against, Branches, Move,
                                        Parts, Step, take_parts, take_step)

from dengine.errors import InvariantError, RequestError, RevisionError, TooLargeError
from dengine._model.outcomes import failure

cdef enum:
    MAX_SCRIPT = MAX_COMMAND - KEYED_BYTES      # the same with and without an Idempotency-Key
    FIRST = 512                 # bytes of the buffer; doubled as it fills
    EXISTENCE = 100             # in WHATS: it is asked for as a VERSION

cdef uint64_t LONGEST_MS = 100 * 366 * <uint64_t>86400000       # of a TTL
cdef dict WHATS = {"value": VALUE, "version": VERSION, "created": CREATED, "revision": CHANGED,
                   "lease": LEASED, "exists": EXISTENCE, "count": COUNT, "newest": NEWEST,
                   "oldest": OLDEST}
cdef object BRIEF = Repr()
BRIEF.maxstring = BRIEF.maxother = 200      # then `shown` cuts off the end
cdef dict RELATIONS = {"=": EQUAL, "!=": UNEQUAL, ">": ABOVE, "<": BELOW}
WAITERS = b"/lock@"             # between the name of a lock and the lease of who asked for it
cdef frozenset BOUNDS = frozenset(("prefix", "start", "end"))
cdef frozenset RANGE = BOUNDS | {"limit", "reverse"}
cdef dict FIELDS = {
    "put": frozenset(("key", "value", "ttl", "lease")), "delete": frozenset(("key",)),
    "get": frozenset(("key",)), "entry": frozenset(("key",)), "items": RANGE, "keys": RANGE,
    "count": BOUNDS, "delete_range": BOUNDS | {"limit"}, "add": frozenset(("key", "n", "ttl")),
    "txn": frozenset(("compare", "then", "otherwise"))}


cdef class Script:
    def __dealloc__(self):
        free(self.data)

    cdef int reserve(self, size_t n) except -1:
        if unlikely(self.size + n > MAX_SCRIPT):
            raise TooLargeError(
                f"the transaction has more than {MAX_SCRIPT} bytes: nothing was changed; divide it")
        if self.size + n > self.capacity:
            self.data = <char *>grown(self.data, self.size + n, &self.capacity, 1, FIRST)
        return 0

    cdef int give(self, const void *p, size_t n) except -1:
        self.reserve(n)
        memcpy(self.data + self.size, p, n)
        self.size += n
        return 0

    cdef int open(self, uint8_t flags) except -1:
        """Branches that this script is in from now on."""
        cdef Branches b
        if self.size == 0:
            self.reserve(COMMAND_HEADER)
            memset(self.data, 0, COMMAND_HEADER)
            self.data[0] = TXN
            self.size = COMMAND_HEADER
        memset(&b, 0, sizeof(b))
        b.flags = flags
        self.branches = self.size
        self.part = 0
        self.give(&b, sizeof(b))
        self.part_at = self.size
        return 0

    cdef int next_part(self) except -1:
        """The comparisons are complete, then the steps of `then`, then those of `otherwise`."""
        cdef Branches *b = <Branches *>(self.data + self.branches)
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
        if unlikely(self.count > MAX_STEPS):
            raise TooLargeError(f"the transaction has more than {MAX_STEPS} comparisons and steps: "
                                "nothing was changed; divide it")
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
        """Where room is reserved for it."""
        memcpy(self.data + self.size, PyBytes_AS_STRING(part), PyBytes_GET_SIZE(part))
        self.size += PyBytes_GET_SIZE(part)

    cdef int compare(self, uint8_t what, uint8_t relation, bint ranged, bytes key, bytes end,
                     bytes value, uint64_t number) except -1:
        cdef Against a
        a.what = what
        a.relation = relation
        a.ranged = ranged
        a.zero = 0
        a.key_size = <uint16_t>PyBytes_GET_SIZE(key)
        a.end_size = 0 if end is None else <uint16_t>PyBytes_GET_SIZE(end)
        a.value_size = 0 if value is None else <uint32_t>PyBytes_GET_SIZE(value)
        a.number = number
        return self.add(&a, sizeof(a), key, end, value)

    cdef int step(self, uint8_t deed, uint8_t flags, bytes key, bytes end, bytes value,
                  uint64_t number) except -1:
        cdef Move m
        self.timed |= flags & TTL
        m.deed = deed
        m.flags = flags
        m.key_size = <uint16_t>PyBytes_GET_SIZE(key)
        m.end_size = 0 if end is None else <uint16_t>PyBytes_GET_SIZE(end)
        m.zero = 0
        m.value_size = 0 if value is None else <uint32_t>PyBytes_GET_SIZE(value)
        m.number = number
        return self.add(&m, sizeof(m), key, end, value)

    cdef bytes command(self):
        cdef uint64_t time = 0
        cdef bytes out
        self.give(&time, TIME_BYTES)
        if self.timed:
            (<Branches *>(self.data + COMMAND_HEADER)).flags |= TIMED
        out = PyBytes_FromStringAndSize(self.data, self.size)
        return out


# -------------------------------------------------------------------------------------- one deed
def put_script(key, value, if_revision=None, ttl=None, lease=None, fence=None,
               bint exists=False) -> bytes:
    """The command of a put that has more than a key and a value. `exists`: if there is such a key,
    at any revision."""
    cdef Script s = begun(key, if_revision, fence, None, exists)
    set_key(s, key, value, ttl, lease)
    return ended(s)


def delete_script(key, if_revision=None, fence=None, bint exists=False) -> bytes:
    """Likewise of a deletion."""
    cdef Script s = begun(key, if_revision, fence, None, exists)
    s.step(REMOVE, 0, key_of(key), None, None, 0)
    return ended(s)


def add_script(key, n=1, ttl=None) -> bytes:
    """The command that adds to a number."""
    cdef Script s = begun(None, None, None)
    add_to(s, key, n, ttl)
    return ended(s)


def clear_script(prefix, start, end, limit) -> bytes:
    """The command that deletes the first `limit` keys of a range; of 0 it only says the revision.
    """
    cdef Script s = begun(None, None, None)
    cdef dict d = {"prefix": prefix, "start": start, "end": end}
    if limit == 0 and not isinstance(limit, bool):
        cleared(d)
    else:
        clear(s, {**d, "limit": limit})
    return ended(s)


def batch_script(bytes batch not None, dict if_revisions not None, fence=None) -> bytes:
    """The changes of a BATCH, made only if these keys are at these revisions."""
    cdef Script s = begun(None, None, fence, if_revisions)
    cdef Command c
    cdef Reader r
    cdef uint32_t _
    if command_decode(PyBytes_AS_STRING(batch), PyBytes_GET_SIZE(batch), &c):
        raise InvariantError("a batch whose bytes are none")
    r = c.changes
    for _ in range(c.count):
        take_change(&r, &c)
        s.step(SET if c.op == PUT else REMOVE, 0, c.key[:c.key_size], None,
               c.value[:c.value_size], 0)
    return ended(s)


cdef Script begun(object key, object if_revision, object fence, dict more=None,
                  bint exists=False):
    """All comparisons of a single write: a lock's first, then those of revisions."""
    cdef Script s = Script.__new__(Script)
    s.open(1)
    if fence is not None:
        fenced(s, fence)
    if exists:
        s.compare(VERSION, ABOVE, False, key_of(key), None, None, 0)
    elif if_revision is not None:
        s.compare(CHANGED, EQUAL, False, key_of(key), None, None, revision_of(if_revision))
    if more is not None:
        for key, if_revision in more.items():
            s.compare(CHANGED, EQUAL, False, key_of(key), None, None, revision_of(if_revision))
    s.next_part()
    return s


cdef bytes ended(Script s):
    s.next_part()
    s.next_part()
    return s.command()


cdef int fenced(Script s, object fence) except -1:
    """`fence`: (name of a lock, token). Whoever asked for a lock has a key, the oldest one holds
    it: see dengine/_recipes/locks.py. A token of 0 would be that of a lock that nobody holds."""
    cdef bytes waiters
    if not isinstance(fence, (tuple, list)) or len(fence) != 2:
        raise RequestError(f"fence is {shown(fence)}: nothing was changed; give a lock that is held"
                           ", or its name and token")
    waiters = bound({"lock": key_of(fence[0]) + WAITERS}, "lock")
    s.compare(OLDEST, EQUAL, True, waiters, after(waiters), None,
              whole(fence[1], "token", 1, 2**64 - 1))
    return 0


def under(bytes command not None, bytes idempotency not None) -> bytes:
    """The command under an Idempotency-Key: what is equal but for the key is the same request."""
    return encode_keyed(command, digest(idempotency, 16) + digest(command, 8))


# ------------------------------------------------------------------------- limits of a served node
def check_put(size_t key_size, size_t value_size, size_t key_bytes, size_t value_bytes):
    if key_size > key_bytes:
        raise failure("KEY_TOO_LARGE",
                      what=f"the key has {key_size} bytes, and limits.key_bytes is {key_bytes}")
    if value_size > value_bytes:
        raise failure("VALUE_TOO_LARGE", what=(
            f"the value has {value_size} bytes, and limits.value_bytes is {value_bytes}"))


def check_puts(bytes command not None, size_t key_bytes, size_t value_bytes):
    cdef Command c
    if command_decode(PyBytes_AS_STRING(command), PyBytes_GET_SIZE(command), &c) or c.op != TXN:
        raise InvariantError("the command is no transaction")
    check_branches(c.changes, key_bytes, value_bytes)


cdef int check_branches(Reader r, size_t key_bytes, size_t value_bytes) except -1:
    cdef Parts parts
    cdef Reader inner
    cdef Step s
    take_parts(&r, &parts)
    while take_step(&parts.then, &s) or take_step(&parts.otherwise, &s):
        if s.head.deed == NEST:
            read_from(&inner, s.value, s.head.value_size)
            check_branches(inner, key_bytes, value_bytes)
        elif s.head.deed == SET or s.head.deed == ADD:
            check_put(s.head.key_size, s.head.value_size if s.head.deed == SET else 0, key_bytes,
                      value_bytes)
    return 0


# ---------------------------------------------------------------------------------- from dicts
def txn_script(compare, then, otherwise) -> bytes:
    """The command of a transaction; its comparisons and steps are dicts, as in the JSON of /txn."""
    cdef Script s = Script.__new__(Script)
    write_branches(s, compare, then, otherwise, False)
    return s.command()


cdef int write_branches(Script s, object compare, object then, object otherwise,
                        bint nested) except -1:
    s.open(0)
    for i, each in enumerate(listed(compare, "compare")):
        try:
            read_comparison(s, each)
        except (RequestError, TypeError, ValueError, OverflowError) as error:
            raise misplaced(error, f"compare[{i}]") from None
    s.next_part()
    read_steps(s, listed(then, "then"), "then", nested)
    s.next_part()
    read_steps(s, listed(otherwise, "otherwise"), "otherwise", nested)
    s.next_part()
    return 0


cdef object listed(object x, str name):
    if x is None:
        return ()
    if not isinstance(x, (list, tuple)):
        raise RequestError(f"{name} is {shown(x)}: nothing was changed; give a list of dicts")
    return x


cdef int read_steps(Script s, object steps, str name, bint nested) except -1:
    for i, each in enumerate(steps):
        try:
            read_step(s, each, nested)
        except (RequestError, TypeError, ValueError, OverflowError) as error:
            raise misplaced(error, f"{name}[{i}]") from None
    return 0


cdef object misplaced(object error, str where):
    """The same error, which says where."""
    kind = TooLargeError if isinstance(error, TooLargeError) else RequestError
    why = str(error)
    if isinstance(error, TypeError) and why.startswith("Expected str"):
        why = "the name of a field is no text"
    if ": nothing was " not in why:
        why += ": nothing was changed"
    if why.startswith(("in compare[", "in then[", "in otherwise[")):    # of a nested one
        return kind(f"in {where}.{why[3:]}")
    return kind(f"in {where}: {why}")


cdef int read_comparison(Script s, object each) except -1:
    cdef str name, field = None
    cdef object given, known, of = None, wanted = None
    cdef uint8_t what = 0, relation = EQUAL
    cdef bint ranged = True, bounded = False
    cdef bytes key, end = None, value = None
    if not isinstance(each, dict):
        raise RequestError(f"{shown(each)} is no comparison: give a dict such as "
                           '{"key": "a", "revision": 5}')
    for name, given in (<dict>each).items():
        known = WHATS.get(name)
        if known is not None:
            if field is not None:
                raise RequestError(f"{field} and {name} are two comparisons: write one dict for "
                                   "each")
            field = name
            what = known
            wanted = given
        elif name == "key":
            of = given
            ranged = False
        elif name in BOUNDS:
            bounded = True
        else:
            raise RequestError(f"{shown(name)} cannot be compared: use key, or prefix, start and "
                               f"end, and one of {', '.join(WHATS)}")
    if field is None:
        raise RequestError("nothing is compared: add one of " + ", ".join(WHATS))
    if ranged:
        key, end = bounds_of(<dict>each)
    elif bounded:
        raise RequestError("a key has no prefix, start and end: compare the one or the others")
    else:
        key = key_of(of)
    if what == EXISTENCE:
        if not isinstance(wanted, bool):
            raise RequestError(f"exists is {shown(wanted)}: use true or false")
        return s.compare(VERSION, ABOVE if wanted else EQUAL, ranged, key, end, None, 0)
    if what >= COUNT and not ranged:
        raise RequestError(f"{field} belongs to a range: give prefix, or start and end")
    if isinstance(wanted, dict):
        wanted = related(field, <dict>wanted, &relation)
    if what == VALUE:
        value = text(wanted)
        check_size(1, PyBytes_GET_SIZE(value))
        return s.compare(what, relation, ranged, key, end, value, 0)
    return s.compare(what, relation, ranged, key, end, None,
                     natural(wanted, field, 0, <uint64_t>-1))


cdef object related(str field, dict wanted, uint8_t *relation):
    """The value in one such as {">": 3}, and how it is compared."""
    cdef object sign, value, known
    if len(wanted) == 1:
        for sign, value in wanted.items():
            known = RELATIONS.get(sign)
            if known is not None:
                relation[0] = known
                return value
    raise RequestError(f"{field} is {shown(wanted)}: use one of =, !=, > and <, such as "
                       f'{{"{field}": {{">": 3}}}}')


cdef int read_step(Script s, object each, bint nested) except -1:
    cdef str name
    cdef object given
    if not isinstance(each, dict) or len(<dict>each) != 1:
        raise RequestError(f"{shown(each)} is no step: give a dict with one of "
                           f"{', '.join(FIELDS)}, "
                           'such as {"get": {"key": "a"}}')
    for name, given in (<dict>each).items():
        return read_named(s, name, given, nested)


cdef int read_named(Script s, str name, object given, bint nested) except -1:
    cdef object key, value
    cdef dict d
    if name == "put" and type(given) is dict and len(<dict>given) == 2:     # most are
        d = <dict>given
        key, value = d.get("key"), d.get("value")
        if key is not None and value is not None:
            return set_key(s, key, value, None, None)
    if name not in FIELDS:
        raise RequestError(f"{shown(name)} is no step: use one of {', '.join(FIELDS)}")
    if not isinstance(given, dict):
        raise RequestError(f"{name} is {shown(given)}: give a dict with {', '.join(FIELDS[name])}")
    d = <dict>given
    for field in d:
        if field not in <frozenset>FIELDS[name]:
            raise RequestError(f"{name} has no field {shown(field)}: use "
                               f"{', '.join(FIELDS[name])}")
    if name == "put":
        return set_key(s, d.get("key"), d.get("value"), d.get("ttl"), d.get("lease"))
    if name == "add":
        return add_to(s, d.get("key"), d.get("n", 1), d.get("ttl"))
    if name == "delete":
        return s.step(REMOVE, 0, key_of(d.get("key")), None, None, 0)
    if name == "get" or name == "entry":
        return s.step(READ, 0, key_of(d.get("key")), None, None, 0)
    if name == "delete_range":
        return clear(s, d)
    if name == "txn":
        return nest(s, d, nested)
    return list_range(s, name, d)


cdef int set_key(Script s, object key, object value, object ttl, object lease) except -1:
    cdef bytes k = key_of(key)
    cdef bytes v
    if value is None:
        raise RequestError("there is no value: a put has a key and a value")
    v = text(value)
    check_size(PyBytes_GET_SIZE(k), PyBytes_GET_SIZE(v))
    if ttl is not None:
        if lease is not None:
            raise RequestError("ttl and lease both say when a key ends: nothing was changed; give "
                               "one of them")
        return s.step(SET, TTL, k, None, v, milliseconds(ttl))
    return s.step(SET, 0, k, None, v, 0 if lease is None else whole(
        getattr(lease, "id", lease), "lease", 1, 2**63 - 1))


cdef int add_to(Script s, object key, object n, object ttl) except -1:
    cdef int64_t number = whole(n, "n", -2**63, 2**63 - 1)
    return s.step(ADD, 0 if ttl is None else TTL, key_of(key), None,
                  PyBytes_FromStringAndSize(<char *>&number, sizeof(number)),
                  0 if ttl is None else milliseconds(ttl))


cdef int clear(Script s, dict d) except -1:
    cdef bytes low, high
    low, high = cleared(d)
    return s.step(CLEAR, 0, low, high, None, limit_of(d))


cdef tuple cleared(dict d):
    """The bounds of keys that are to go: at least one is given."""
    if not (d.get("prefix") or d.get("start") or d.get("end")):
        raise RequestError("a range without bounds has all keys: nothing was changed; give a "
                           "prefix, or start or end")
    return bounds_of(d)


cdef int list_range(Script s, str name, dict d) except -1:
    cdef uint8_t flags = 0
    cdef bytes low, high
    cdef object reverse = d.get("reverse", False)
    if not isinstance(reverse, bool):
        raise RequestError(f"reverse is {shown(reverse)}: use true or false")
    if reverse:
        flags |= REVERSE
    if name == "keys":
        flags |= ONLY_KEYS
    elif name == "count":
        flags |= ONLY_COUNT
    low, high = bounds_of(d)
    return s.step(LIST, flags, low, high, None, limit_of(d))


cdef int nest(Script s, dict d, bint nested) except -1:
    """Its steps go where its value is to be; then its length is known."""
    cdef Script inner
    cdef bytes body
    if nested:
        raise RequestError("a transaction within one within another: one of them has to go")
    inner = Script.__new__(Script)
    inner.count = s.count
    write_branches(inner, d.get("compare"), d.get("then"), d.get("otherwise"), True)
    body = PyBytes_FromStringAndSize(inner.data + COMMAND_HEADER, inner.size - COMMAND_HEADER)
    s.count = inner.count
    s.timed |= inner.timed
    return s.step(NEST, 0, b"", None, body, 0)


# ------------------------------------------------------------------------------------ arguments
cdef uint64_t revision_of(object x) except? 0:
    try:
        return natural(x, "if_revision", 0, <uint64_t>-1)
    except RequestError as error:
        raise RevisionError(*error.args) from None


cdef bytes key_of(object key):
    cdef bytes k
    if key is None:
        raise RequestError("there is no key: nothing was changed; name one")
    k = text(key)
    check_size(PyBytes_GET_SIZE(k), 0)
    return k


cdef tuple bounds_of(dict d):
    """(lowest key, lowest key above all of them or None) of prefix, start and end."""
    cdef bytes prefix = bound(d, "prefix"), start = bound(d, "start"), end = bound(d, "end")
    cdef bytes low = max(prefix, start), high = lower_of(end, after(prefix))
    if high is not None and low >= high:
        raise RequestError("the range ends before it begins: nothing was changed; end is the upper "
                           "bound, which is left out")
    return low, high


cdef bytes bound(dict d, str name):
    cdef object given = d.get(name)
    cdef bytes b = b"" if given is None else text(given)
    if PyBytes_GET_SIZE(b) > MAX_KEY:
        raise TooLargeError(f"{name} has {len(b)} bytes, a key at most {MAX_KEY}: nothing was "
                            "changed")
    return b


cdef uint64_t limit_of(dict d) except? 0:
    """0: all of them."""
    cdef object limit = d.get("limit")
    return 0 if limit is None else whole(limit, "limit", 1, 2**63 - 1)


cdef uint64_t natural(object x, str name, uint64_t least, uint64_t most) except? 0:
    """The same where it is not negative."""
    cdef int beyond
    cdef long long n
    if PyLong_CheckExact(x):
        n = PyLong_AsLongLongAndOverflow(x, &beyond)
        if beyond == 0 and n >= 0 and least <= <uint64_t>n <= most:
            return n
    return whole(x, name, least, most)


cdef object whole(object x, str name, object least, object most):
    """A whole number in that range; RequestError for all else, also for True."""
    try:
        if not isinstance(x, bool) and least <= x.__index__() <= most:
            return x.__index__()
    except (AttributeError, TypeError):
        pass
    raise RequestError(f"{name} is {shown(x)}: nothing was changed; give a whole number from "
                       f"{least} to {most}")


cdef uint64_t milliseconds(object ttl) except? 0:
    try:
        # Compared first: multiplying a text or a list would repeat it.
        if not isinstance(ttl, bool) and ttl > 0 and 1 <= ttl * 1000 <= LONGEST_MS:
            return <uint64_t>(ttl * 1000)
    except (TypeError, ArithmeticError):
        pass
    raise RequestError(f"ttl is {shown(ttl)}: nothing was changed; give a number of seconds from "
                       "0.001 to 100 years")


cdef str shown(object x):
    cdef str said
    try:
        said = BRIEF.repr(x[:60] if isinstance(x, (str, bytes)) else x)
    except ValueError:          # Python does not print numbers with thousands of digits
        return "too long to show"
    return said if len(said) <= 60 else f"{said[:60]}..."

"""The calls of attached processes that read the current revision.

The connection waits for their consistency, and then calls them with the node, the handle's pins
and their arguments.
"""
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize
from libc.stdint cimport uint8_t, uint32_t, uint64_t
from libc.string cimport memcpy

from dengine._core.base.interfaces cimport Item
from dengine._core.base.native cimport store_release
from dengine._core.calls.leases cimport item_of
from dengine._core.node.driver cimport Driver
from dengine._core.store.kv cimport Pin
from dengine._core.store.published cimport PIN_SLOTS, Table
from dengine._core.store.scan cimport KEYS, PAIRS, VALUES, Scan, scan_of
from dengine._core.store.tree cimport heap_end

from msgspec import Raw

from dengine._core.calls.leases import predecessor
from dengine._model.types import PAGE_BYTES, PAGE_ITEMS

cdef enum:
    MAX_ITEMS = 10000           # the same as MAX_PAGE_ITEMS in _model/types.py
    ARRAY_OF_TWO = 0x92         # three tags of MessagePack
    BIN32 = 0xC6
    ARRAY32 = 0xDD
    KEY_BYTES = 64              # what a key counts for in the size of a read
    MAX_KEYS = 257              # so many are more than SMALL in base/sizes.pxd
    HEAD = 5                    # bytes of a tag and a length

cdef size_t MAX_BYTES = PAGE_BYTES
cdef uint64_t MAPPED_PIN = 1ULL << 61       # the same as in _shared/handshake.py


def state(Driver driver, dict pins):
    return driver.core.kv.revision, driver.core.kv.count


def pin(Driver driver, dict pins, uint64_t id):
    pins[id] = driver.core.kv.pin()
    return state(driver, pins)


def item(Driver driver, dict pins, bytes key not None):
    return item_of(driver.core, key)


def get_many(Driver driver, dict pins, list keys not None):
    return driver.core.kv.values(keys)


def lease_keys(Driver driver, dict pins, uint64_t id):
    cdef bint exists = driver.core.state.leases.find(id) != NULL
    return driver.core.state.leases.list_keys(id, b"", -1) if exists else []


def lock_position(Driver driver, dict pins, prefix, key, token):
    return predecessor(driver.core.kv.pin(), prefix, key, token)


def scan(Driver driver, dict pins, list of not None):
    prefix, start, end, limit, reverse = of
    items, bound, _ = page(driver.core.kv.pin(), [prefix, start, end, None, reverse], PAIRS,
                           PAGE_ITEMS if limit is None else limit, PAGE_BYTES)
    return items, driver.core.kv.revision, bound


def first_page(Driver driver, dict pins, uint64_t id, of, part, limit, max_bytes):
    """Return `state` and a page. Keep a pin only if that is not the whole range."""
    cdef Pin pinned = driver.core.kv.pin()
    cdef tuple found = pinned_page(driver, pinned, id, of, part, limit, max_bytes)
    _, _, is_last = found[:3]
    if not is_last:
        pins[id] = pinned
    return pinned.revision, pinned.count, found


def size_of(Driver driver, read, tuple args) -> int:
    """Return about how many bytes a read copies, as far as the gate tells sizes apart."""
    cdef const Item *found
    cdef size_t size = 0
    if read is scan:
        [of] = args
        return range_size(driver.core.kv.pin(), of, PAIRS, MAX_ITEMS)
    if read is first_page:
        _, of, part, limit, _ = args
        return range_size(driver.core.kv.pin(), of, part, limit)
    if read is lease_keys:
        [id] = args
        return KEY_BYTES * len(driver.core.state.leases.list_keys(id, b"", MAX_KEYS))
    if read is get_many:
        [keys] = args
    else:
        keys = args if read is item else ()
    for key in keys[:MAX_KEYS]:
        size += KEY_BYTES
        if type(key) is bytes and (found := driver.core.kv.get(key, <uint32_t>len(key))) != NULL:
            size += found.value_size
    return size


cpdef object range_size(Pin pin, list of, uint8_t part, size_t limit):
    prefix, start, end, total, reverse = of
    limit = limit if total is None else min(limit, <size_t>total)
    return scan_of(pin.root, prefix, start, end, limit, reverse, part).size()


cpdef tuple pinned_page(Driver driver, Pin pin, uint64_t id, list of, uint8_t part, size_t limit,
                        size_t max_bytes):
    """Return a page, and where to read the next ones if the pin's ID asks for that."""
    items, bound, is_last = page(pin, of, part, limit, max_bytes)
    if is_last or not id & MAPPED_PIN or driver.core.table == NULL:
        return items, bound, is_last
    return items, bound, is_last, publish(driver.core.table, pin)


cdef tuple publish(Table *table, Pin pin):
    """Let other processes read the pin's tree until it is dropped. Return a PinnedTree."""
    if pin.slot == NULL:
        table.last_serial += 1
        pin.serial = table.last_serial
        pin.slot = &table.pins[pin.serial % PIN_SLOTS]
    store_release(pin.slot, pin.serial)
    return pin.serial, <uint64_t>pin.root, heap_end()


cdef tuple page(Pin pin, list of, uint8_t part, size_t limit, size_t max_bytes):
    """Return the items of a page, the bound that resumes the range, and whether it has ended."""
    prefix, start, end, total, reverse = of
    cdef Scan rest = scan_of(pin.root, prefix, start, end, total, reverse, part)
    limit = min(limit, <size_t>MAX_ITEMS)
    max_bytes = min(max_bytes, MAX_BYTES)
    items = rest.take(limit, max_bytes) if part > PAIRS else encode_items(rest, limit, max_bytes)
    return items, rest.bound(), rest.ended


cdef object encode_items(Scan rest, size_t limit, size_t max_bytes):
    """Encode what `rest.take` would return, without creating its objects."""
    cdef const Item *items[MAX_ITEMS]
    cdef const Item *each
    cdef size_t i, count = 0, size = 0
    cdef bint keys = rest.part != VALUES, values = rest.part != KEYS
    while count < limit and size < max_bytes:
        if (each := rest.step()) == NULL:
            break
        items[count] = each
        count += 1
        size += keys * each.key_size + values * each.value_size
    cdef bytes encoded = PyBytes_FromStringAndSize(
        NULL, HEAD + size + count * (2 * HEAD + 1 if keys and values else HEAD))
    cdef char *to = put_head(PyBytes_AS_STRING(encoded), ARRAY32, count)
    for i in range(count):
        each = items[i]
        if keys and values:
            to[0] = <char>ARRAY_OF_TWO
            to += 1
        if keys:
            to = put_bytes(to, each.data, each.key_size)
        if values:
            to = put_bytes(to, each.data + each.key_size, each.value_size)
    return Raw(encoded)


cdef inline char *put_head(char *to, uint8_t tag, uint32_t n) noexcept:
    cdef int i
    to[0] = <char>tag
    for i in range(4):
        to[4 - i] = <char>(n >> 8 * i)
    return to + HEAD


cdef inline char *put_bytes(char *to, const char *data, uint32_t n) noexcept:
    memcpy(put_head(to, BIN32, n), data, n)
    return to + HEAD + n


READS = {each.__name__: each for each in (state, pin, item, get_many, lease_keys, lock_position,
                                          scan, first_page)}
LARGE_READS = frozenset((item, get_many, lease_keys, scan))     # these wait for memory

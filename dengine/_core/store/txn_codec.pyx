"""Validates encoded transactions. See txn_codec.pxd."""
from libc.string cimport memcmp

from dengine._core.base.fields cimport NEWER_FORMAT, read_from

cdef struct Totals:             # over a transaction, including nested ones
    uint32_t count              # comparisons and operations
    uint32_t largest            # size of the largest value
    uint8_t flags               # TIMED and TOUCHES, as the operations require them


cdef int check_parts(Reader *r, uint32_t *largest) noexcept nogil:
    cdef Totals totals = Totals(0, 0, 0)
    cdef uint8_t marked = 0 if r.at == r.end else r.at[0] & (TIMED | TOUCHES)
    cdef int error = check_all(r, &totals, False)
    largest[0] = totals.largest
    return -1 if error == 0 and totals.flags != marked else error


cdef int check_all(Reader *r, Totals *totals, bint nested) noexcept nogil:
    cdef Parts parts
    cdef int error
    take_parts(r, &parts)
    if parts.flags >= (TOUCHES if nested else UNKNOWN_FLAG):
        return NEWER_FORMAT
    if r.bad or r.at != r.end:
        return -1
    error = check_comparisons(&parts.compares, totals)
    if error == 0:
        error = check_operations(&parts.then, totals, nested)
    if error == 0:
        error = check_operations(&parts.otherwise, totals, nested)
    return error


cdef int check_comparisons(Reader *r, Totals *totals) noexcept nogil:
    cdef Comparison c
    while take_comparison(r, &c):
        totals.count += 1
        if (c.head.target >= TARGETS or c.head.relation >= RELATIONS or c.head.ranged > 1
                or c.head.zero):
            return NEWER_FORMAT
        if (not is_valid_range(c.key, c.head.key_size, c.end, c.head.end_size, c.head.ranged)
                or c.head.value_size > (MAX_VALUE if c.head.target == VALUE else 0)
                or (c.head.target == VALUE and c.head.number)
                or (c.head.target >= COUNT and not c.head.ranged) or totals.count > MAX_OPERATIONS):
            return -1
        totals.largest = max(totals.largest, c.head.value_size)
    return -1 if r.bad else 0


cdef int check_operations(Reader *r, Totals *totals, bint nested) noexcept nogil:
    cdef Operation op
    cdef Reader inner
    cdef uint8_t kind
    cdef int error
    while take_operation(r, &op):
        totals.count += 1
        kind = op.head.kind
        if (kind == 0 or kind >= OPERATION_KINDS or op.head.zero
                or op.head.flags & ~allowed_flags(kind)):
            return NEWER_FORMAT
        if totals.count > MAX_OPERATIONS:
            return -1
        totals.flags |= (TIMED if op.head.flags & TTL else 0) | (TOUCHES if kind == TOUCH else 0)
        if kind == NEST:
            if nested or op.head.key_size or op.head.end_size or op.head.number:
                return -1
            read_from(&inner, op.value, op.head.value_size)
            error = check_all(&inner, totals, True)
            if error:
                return error
            continue
        if (not is_valid_range(op.key, op.head.key_size, op.end, op.head.end_size,
                               kind == LIST or kind == CLEAR)
                or (kind == ADD and op.head.value_size != sizeof(uint64_t))
                or (kind != ADD and op.head.value_size > (MAX_VALUE if kind == SET else 0))
                or not has_valid_number(&op)):
            return -1
        if kind == SET:
            totals.largest = max(totals.largest, op.head.value_size)
    return -1 if r.bad else 0


cdef inline bint is_valid_range(const char *key, size_t key_size, const char *end, size_t end_size,
                                bint ranged) noexcept nogil:
    """Return whether a key or range is well formed.

    A range may start at the empty key, and its end is absent or above its start. A single key is
    not empty and has no end.
    """
    cdef int order
    if key_size > MAX_KEY or end_size > MAX_KEY:
        return False
    if not ranged:
        return key_size != 0 and end_size == 0
    order = memcmp(key, end, min(key_size, end_size))
    return end_size == 0 or order < 0 or (order == 0 and key_size < end_size)


cdef inline bint has_valid_number(const Operation *op) noexcept nogil:
    """Return whether the operation's `number` is valid: it must be 0 where it is unused."""
    if op.head.flags & TTL:
        return op.head.number != 0
    return (op.head.number == 0 or op.head.kind == SET or op.head.kind == LIST
            or op.head.kind == CLEAR)


cdef inline uint8_t allowed_flags(uint8_t kind) noexcept nogil:
    """Return the flags that an operation of this kind may have."""
    if kind == SET or kind == ADD or kind == TOUCH:
        return TTL
    if kind == LIST:
        return REVERSE | ONLY_KEYS | ONLY_COUNT
    return 0


cdef bint parts_only_delete(Reader r, bint reads) noexcept nogil:
    cdef Parts parts
    cdef unsigned int kinds, allowed = 1 << REMOVE | 1 << CLEAR
    take_parts(&r, &parts)
    kinds = kinds_in(parts.then) | kinds_in(parts.otherwise)
    if reads and kinds & allowed:
        allowed |= 1 << READ | 1 << LIST
    return kinds & ~allowed == 0


cdef unsigned int kinds_in(Reader r) noexcept nogil:
    """Return a bitmask of the operation kinds that occur."""
    cdef Operation op
    cdef unsigned int kinds = 0
    while take_operation(&r, &op):
        kinds |= 1 << op.head.kind
    return kinds

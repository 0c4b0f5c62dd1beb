"""Integer parsing and overflow checks for the ADD operation. See numbers.pxd."""
cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from libc.stdint cimport INT64_MAX, INT64_MIN
from libc.stdio cimport snprintf
from libc.string cimport memcpy

from dengine._core.base.fields cimport read_from
from dengine._core.base.interfaces cimport NO_NUMBER, TOO_MUCH
from dengine._core.store.tree cimport Cursor, tree_next, tree_seek
from dengine._core.store.txn_codec cimport (ADD, CLEAR, NEST, REMOVE, SET, Parts, take_operation,
                                            take_parts)


cdef bint add_to_item(const Item *item, const Operation *op, int64_t *sum) noexcept:
    if item == NULL:
        return add_up(NULL, 0, op, sum)
    return add_up(item.data + item.key_size, item.value_size, op, sum)


cdef bint add_up(const char *text, size_t size, const Operation *op, int64_t *sum) noexcept:
    cdef int64_t n
    cdef int64_t current = 0
    memcpy(&n, op.value, sizeof(n))
    if text != NULL and not parse_int64(text, size, &current):
        return False
    if (n > 0 and current > INT64_MAX - n) or (n < 0 and current < INT64_MIN - n):
        return False
    sum[0] = current + n
    return True


cdef bint parse_int64(const char *p, size_t n, int64_t *out) noexcept:
    """Parse a decimal integer, ignoring surrounding whitespace. Return whether it is valid."""
    cdef uint64_t limit = INT64_MAX, number = 0
    cdef bint negative
    while n and is_space(p[0]):
        p += 1
        n -= 1
    while n and is_space(p[n - 1]):
        n -= 1
    negative = n > 0 and p[0] == c'-'
    if n and (p[0] == c'-' or p[0] == c'+'):
        p += 1
        n -= 1
    if n == 0:
        return False
    limit += negative
    while n:
        if not c'0' <= p[0] <= c'9' or number > (limit - (p[0] - c'0')) // 10:
            return False
        number = 10 * number + (p[0] - c'0')
        p += 1
        n -= 1
    out[0] = <int64_t>(0 - number) if negative else <int64_t>number
    return True


cdef inline bint is_space(char c) noexcept:
    return c == c' ' or c'\t' <= c <= c'\r'


@cython.final
cdef class AddValidator:
    cdef int check(self, Reader operations) except -1:
        cdef Operation op
        cdef Reader inner
        cdef Parts parts
        cdef int error
        while take_operation(&operations, &op):
            if op.head.kind == SET:
                self.values[op.key[:op.head.key_size]] = op.value[:op.head.value_size]
            elif op.head.kind == REMOVE:
                self.values[op.key[:op.head.key_size]] = None
            elif op.head.kind == ADD and not self.add(&op):
                return NO_NUMBER
            elif op.head.kind == CLEAR and not self.clear(&op):
                return TOO_MUCH
            elif op.head.kind == NEST:
                read_from(&inner, op.value, op.head.value_size)
                take_parts(&inner, &parts)
                self.nested_count += 1
                error = self.check(parts.then if self.nested_succeeded[self.nested_count - 1]
                                   else parts.otherwise)
                if error:
                    return error
        return 0

    cdef bint add(self, const Operation *op) except -1:
        cdef bytes key = op.key[:op.head.key_size]
        cdef bytes value
        cdef int64_t sum
        cdef char digits[DIGITS]
        cdef bint valid
        if key in self.values:
            value = self.values[key]
            valid = add_up(NULL, 0, op, &sum) if value is None else add_up(
                PyBytes_AS_STRING(value), PyBytes_GET_SIZE(value), op, &sum)
        else:
            valid = add_to_item(self.kv.get(op.key, op.head.key_size), op, &sum)
        # Use snprintf, because Python's formatting could run signal handlers in the middle of a
        # transaction.
        if valid:
            self.values[key] = digits[:snprintf(digits, DIGITS, "%lld", <long long>sum)]
        return valid

    cdef int clear(self, const Operation *op) except -1:
        """Simulate a range delete, including keys added earlier. Return 0 if over the budget."""
        cdef bytes low = op.key[:op.head.key_size], end = op.end[:op.head.end_size], key
        cdef uint64_t limit = op.head.number or <uint64_t>-1, scanned = len(self.values)
        cdef Cursor at
        cdef const Item *item = tree_seek(self.kv.root, &at, op.key, op.head.key_size)
        cdef list found = [key for key, value in self.values.items()
                           if value is not None and low <= key and (not end or key < end)]
        cdef uint64_t count = 0
        while item != NULL and count < limit and scanned <= self.scan_budget:
            key = item.data[:item.key_size]
            if end and key >= end:
                break
            if key not in self.values:
                found.append(key)
                count += 1
            scanned += 1
            item = tree_next(&at)
        if scanned > self.scan_budget:
            return 0
        self.scan_budget -= scanned
        found.sort()
        for key in found if <uint64_t>len(found) <= limit else found[:limit]:
            self.values[key] = None
        return 1

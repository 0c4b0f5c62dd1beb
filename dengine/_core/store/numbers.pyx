"""The numbers that transactions add to: see numbers.pxd. It decides what counts as one."""
cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from libc.stdint cimport INT64_MAX, INT64_MIN
from libc.string cimport memcpy

from dengine._core.base.interfaces cimport NO_NUMBER, TOO_MUCH, Item
from dengine._core.base.fields cimport read_from
from dengine._core.store.txn_codec cimport (ADD, CLEAR, NEST, REMOVE, SET, Parts, take_parts,
                                        take_step)
from dengine._core.store.tree cimport Cursor, tree_next, tree_seek


cdef bint add_up(const char *text, size_t size, const Step *s, int64_t *sum) noexcept:
    cdef int64_t n
    cdef int64_t have = 0
    memcpy(&n, s.value, sizeof(n))
    if text != NULL and not parsed(text, size, &have):
        return False
    if (n > 0 and have > INT64_MAX - n) or (n < 0 and have < INT64_MIN - n):
        return False
    sum[0] = have + n
    return True


cdef bint parsed(const char *p, size_t n, int64_t *out) noexcept:
    """Decimal text; white space around it is none of it."""
    cdef uint64_t most = INT64_MAX, number = 0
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
    most += negative
    while n:
        if not c'0' <= p[0] <= c'9' or number > (most - (p[0] - c'0')) // 10:
            return False
        number = 10 * number + (p[0] - c'0')
        p += 1
        n -= 1
    out[0] = <int64_t>(0 - number) if negative else <int64_t>number
    return True


cdef inline bint is_space(char c) noexcept:
    return c == c' ' or c'\t' <= c <= c'\r'


@cython.final
cdef class Foresight:
    cdef int look(self, Reader steps) except -1:
        cdef Step s
        cdef Reader inner
        cdef Parts parts
        cdef int fault
        while take_step(&steps, &s):
            if s.head.deed == SET:
                self.values[s.key[:s.head.key_size]] = s.value[:s.head.value_size]
            elif s.head.deed == REMOVE:
                self.values[s.key[:s.head.key_size]] = None
            elif s.head.deed == ADD and not self.add(&s):
                return NO_NUMBER
            elif s.head.deed == CLEAR and not self.clear(&s):
                return TOO_MUCH
            elif s.head.deed == NEST:
                read_from(&inner, s.value, s.head.value_size)
                take_parts(&inner, &parts)
                self.nests += 1
                fault = self.look(parts.then if self.chosen[self.nests - 1] else parts.otherwise)
                if fault:
                    return fault
        return 0

    cdef bint add(self, const Step *s) except -1:
        cdef bytes key = s.key[:s.head.key_size]
        cdef bytes value
        cdef const Item *item
        cdef int64_t sum
        cdef bint good
        if key in self.values:
            value = self.values[key]
            good = add_up(NULL, 0, s, &sum) if value is None else add_up(
                PyBytes_AS_STRING(value), PyBytes_GET_SIZE(value), s, &sum)
        else:
            item = self.kv.get(s.key, s.head.key_size)
            good = add_up(NULL, 0, s, &sum) if item == NULL else add_up(
                item.data + item.key_size, item.value_size, s, &sum)
        if good:
            self.values[key] = b"%d" % sum
        return good

    cdef int clear(self, const Step *s) except -1:
        """The first keys of the range go: those that the store has, and those that came since. 0:
        that are too many to look at."""
        cdef bytes low = s.key[:s.head.key_size], end = s.end[:s.head.end_size], key
        cdef uint64_t most = s.head.number or <uint64_t>-1, walked = len(self.values)
        cdef Cursor at
        cdef const Item *item = tree_seek(self.kv.root, &at, s.key, s.head.key_size)
        cdef list found = [key for key, value in self.values.items()
                           if value is not None and low <= key and (not end or key < end)]
        cdef uint64_t count = 0
        while item != NULL and count < most and walked <= self.left:
            key = item.data[:item.key_size]
            if end and key >= end:
                break
            if key not in self.values:
                found.append(key)
                count += 1
            walked += 1
            item = tree_next(&at)
        if walked > self.left:
            return 0
        self.left -= walked
        found.sort()
        for key in found if <uint64_t>len(found) <= most else found[:most]:
            self.values[key] = None
        return 1

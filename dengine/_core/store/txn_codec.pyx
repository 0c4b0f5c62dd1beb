"""What a transaction asks for, as bytes: see steps.pxd. It decides which bytes are one."""
from libc.string cimport memcmp

from dengine._core.base.fields cimport read_from

cdef struct Tally:              # of a transaction, nested ones included
    uint32_t count              # comparisons and steps
    uint32_t largest            # bytes of a value
    bint timed                  # a step has a TTL


cdef int check_parts(Reader *r, uint32_t *largest) noexcept nogil:
    cdef Tally tally = Tally(0, 0, False)
    cdef bint marked = r.at != r.end and r.at[0] & TIMED
    cdef int fault = check_all(r, &tally, False)
    largest[0] = tally.largest
    return -1 if fault == 0 and tally.timed != marked else fault


cdef int check_all(Reader *r, Tally *tally, bint nested) noexcept nogil:
    cdef Parts parts
    cdef int fault
    take_parts(r, &parts)
    if parts.flags >= UNKNOWN_FLAG:
        return -2
    if r.bad or r.at != r.end:
        return -1
    fault = check_comparisons(&parts.compares, tally)
    if fault == 0:
        fault = check_steps(&parts.then, tally, nested)
    if fault == 0:
        fault = check_steps(&parts.otherwise, tally, nested)
    return fault


cdef int check_comparisons(Reader *r, Tally *tally) noexcept nogil:
    cdef Comparison c
    while take_comparison(r, &c):
        tally.count += 1
        if c.head.what >= WHATS or c.head.relation >= RELATIONS or c.head.ranged > 1 or c.head.zero:
            return -2
        if (not fits(c.key, c.head.key_size, c.end, c.head.end_size, c.head.ranged)
                or c.head.value_size > (MAX_VALUE if c.head.what == VALUE else 0)
                or (c.head.what == VALUE and c.head.number)
                or (c.head.what >= COUNT and not c.head.ranged) or tally.count > MAX_STEPS):
            return -1
        tally.largest = max(tally.largest, c.head.value_size)
    return -1 if r.bad else 0


cdef int check_steps(Reader *r, Tally *tally, bint nested) noexcept nogil:
    cdef Step s
    cdef Reader inner
    cdef uint8_t deed
    cdef int fault
    while take_step(r, &s):
        tally.count += 1
        deed = s.head.deed
        if deed == 0 or deed >= DEEDS or s.head.zero or s.head.flags & ~allowed(deed):
            return -2
        if tally.count > MAX_STEPS:
            return -1
        tally.timed |= s.head.flags & TTL          # a flag of no other step
        if deed == NEST:
            if nested or s.head.key_size or s.head.end_size or s.head.number:
                return -1
            read_from(&inner, s.value, s.head.value_size)
            fault = check_all(&inner, tally, True)
            if fault:
                return fault
            continue
        if (not fits(s.key, s.head.key_size, s.end, s.head.end_size, deed == LIST or deed == CLEAR)
                or (deed == ADD and s.head.value_size != sizeof(uint64_t))
                or (deed != ADD and s.head.value_size > (MAX_VALUE if deed == SET else 0))
                or not counts(&s)):
            return -1
        if deed == SET:
            tally.largest = max(tally.largest, s.head.value_size)
    return -1 if r.bad else 0


cdef inline bint fits(const char *key, size_t key_size, const char *end, size_t end_size,
                      bint ranged) noexcept nogil:
    """A range has an end above its lowest key, which may be the empty one, or none; a single key
    has no end."""
    cdef int order
    if key_size > MAX_KEY or end_size > MAX_KEY:
        return False
    if not ranged:
        return key_size != 0 and end_size == 0
    order = memcmp(key, end, min(key_size, end_size))
    return end_size == 0 or order < 0 or (order == 0 and key_size < end_size)


cdef inline bint counts(const Step *s) noexcept nogil:
    """Does its number mean something, or is it 0?"""
    if s.head.flags & TTL and (s.head.deed == SET or s.head.deed == ADD):
        return s.head.number != 0
    return s.head.number == 0 or s.head.deed == SET or s.head.deed == LIST or s.head.deed == CLEAR


cdef inline uint8_t allowed(uint8_t deed) noexcept nogil:
    """The flags that a step may have."""
    if deed == SET or deed == ADD:
        return TTL
    if deed == LIST:
        return REVERSE | ONLY_KEYS | ONLY_COUNT
    return 0


cdef bint parts_only_delete(Reader r, bint reads) noexcept nogil:
    cdef Parts parts
    cdef unsigned int deeds, allowed = 1 << REMOVE | 1 << CLEAR
    take_parts(&r, &parts)
    deeds = deeds_of(parts.then) | deeds_of(parts.otherwise)
    if reads and deeds & allowed:
        allowed |= 1 << READ | 1 << LIST
    return deeds & ~allowed == 0


cdef unsigned int deeds_of(Reader r) noexcept nogil:
    """Returns one bit for each kind of step that occurs."""
    cdef Step s
    cdef unsigned int deeds = 0
    while take_step(&r, &s):
        deeds |= 1 << s.head.deed
    return deeds

"""A transaction while it is applied: see txn.pxd. It decides what is refused, and in which order.
"""
cimport cython
from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.stdint cimport int64_t, uint64_t
from libc.stdio cimport snprintf
from libc.string cimport memcmp, memcpy, memset

from dengine._core.base.interfaces cimport (CONFLICT, LEASE_GONE, LOCK_KEY, MAX_KEY, NO_NUMBER, OK,
                                         TOO_MUCH, Item, unlikely)
from dengine._core.base.fields cimport read_from
from dengine._core.store.command cimport DELETE, PUT, TXN, command_decode
from dengine._core.store.locks cimport is_lock_key
from dengine._core.store.numbers cimport DIGITS, Foresight, add_up
from dengine._core.store.txn_codec cimport (ABOVE, ADD, CLEAR, COUNT, CREATED, EQUAL, LEASED, LIST,
                                        NEST, NEWEST, ONLY_COUNT, ONLY_KEYS, READ, REMOVE, REVERSE,
                                        SET, TELLS_FOUND, TTL, UNEQUAL, VALUE, VERSION, Parts,
                                        take_comparison, take_parts, take_step)
from dengine._core.store.tree cimport (Cursor, item_drop, item_new, tree_drop, tree_hold,
                                       tree_insert, tree_next, tree_previous, tree_remove,
                                       tree_seek, tree_seek_below)

from dengine.errors import InvariantError
from dengine._model.outcomes import failure

MAX_READ_KEYS, MAX_READ_BYTES = MOST_WALKED, LEVEL3_GIVEN

cdef struct Span:               # items of a range that are still to come, in either order
    Cursor at
    const Item *item            # the next one; `stop` where there is none
    const Item *stop
    bint reverse


@cython.final
cdef class Txn:
    cdef int run(self, object state, Change change, HasLease has_lease, KV kv, const Command *c,
                 bint wanted, Outcome *out) except -1:
        cdef Reader r = c.changes
        cdef Reader steps
        cdef Parts parts
        cdef uint64_t failed, found, walked
        cdef bint held
        take_parts(&r, &parts)
        self.results = None
        self.walked = self.puts = self.changes = self.written = self.given = self.nests = 0
        self.joining = 0
        self.number = self.found = 0
        self.adds = self.changed = self.removes = self.uncertain = False
        self.kv = kv
        self.root = kv.root
        self.has_lease = has_lease
        self.change = change
        self.state = state
        self.before = out.revision = kv.revision
        held = self.holds_all(parts.compares)
        steps = parts.then if held else parts.otherwise
        failed, found = self.number, self.found         # what is nested, and steps, change them
        out.number = 0
        walked = self.walked
        out.status = self.refusal(steps)
        if unlikely(out.status == TOO_MUCH or self.uncertain):
            if self.most_given == LEVEL3_GIVEN:
                out.status = self.dry_run(steps, walked)
            elif out.status == OK and wanted:   # it must be applied, but need not fill the memory
                wanted = self.dry_run(steps, walked) == OK
        if out.status == OK:
            self.number = 0
            self.nests = 0
            self.results = [] if wanted else None
            kv.torn = True                      # for good, where memory runs out before its end
            self.perform(steps, self.results)
            kv.revision = self.before + self.changed
            kv.torn = False
            out.status = OK if held else CONFLICT
            out.revision = found if not held and parts.flags & TELLS_FOUND else kv.revision
            out.number = self.number if held else failed
        self.state = self.kv = None
        return 0

    cdef int tell(self, Waiter waiter) except -1:
        """What the steps gave, which may be much, belongs to the waiter alone from now on."""
        waiter.results = self.results
        self.results = None
        return 0

    cdef int forget(self) noexcept:
        """What the last one did: a copy that is not run again did nothing of it."""
        self.results = None
        self.changes = self.walked = 0
        return 0

    # ------------------------------------------------------------------------------- comparisons
    cdef bint holds_all(self, Reader r) noexcept:
        """`number` and `found` are those of the first one that fails."""
        cdef Comparison c
        cdef uint64_t place = 0
        while take_comparison(&r, &c):
            if not (self.holds_for_all(&c) if c.head.ranged else self.holds(&c)):
                self.number = place
                return False
            place += 1
        return True

    cdef bint holds(self, const Comparison *c) noexcept:
        cdef const Item *item = self.kv.get(c.key, c.head.key_size)
        if c.head.what == VALUE:
            self.found = 0 if item == NULL else item.mod_revision
            return item != NULL and value_holds(c, item)
        self.found = number_of(c.head.what, item)
        return number_holds(c, self.found)

    cdef bint holds_for_all(self, const Comparison *c) noexcept:
        """Of a range: all of its keys, or what COUNT, NEWEST and OLDEST say of it."""
        cdef Span span
        cdef const Item *item
        cdef uint64_t count = 0, newest = 0, oldest = 0
        begin_span(self.kv.root, &span, c.key, c.head.key_size, c.end, c.head.end_size, False)
        while span.item != span.stop and self.walked <= MOST_WALKED:
            item = next_item(&span)
            self.walked += 1
            count += 1
            newest = max(newest, item.mod_revision)
            oldest = min(oldest, item.create_revision) if oldest else item.create_revision
            if c.head.what < COUNT:
                self.found = number_of(c.head.what, item)
                if not (value_holds(c, item) if c.head.what == VALUE
                        else number_holds(c, self.found)):
                    return False
        if c.head.what < COUNT:
            if count == 0:
                self.found = 0
            return count != 0 or (c.head.what != VALUE and number_holds(c, 0))
        self.found = (count if c.head.what == COUNT else newest if c.head.what == NEWEST
                      else oldest)
        return number_holds(c, self.found)

    # ------------------------------------------------------------------------------------ limits
    cdef int refusal(self, Reader steps) except -1:
        """The Status that refuses these steps, or OK."""
        cdef Foresight ahead
        cdef int fault = self.weigh(steps) if self.walked <= MOST_WALKED else TOO_MUCH
        if fault or not self.adds:
            return fault
        ahead = Foresight.__new__(Foresight)
        ahead.kv = self.kv
        ahead.values = {}
        ahead.chosen = self.chosen
        ahead.left = MOST_WALKED
        return ahead.look(steps)

    cdef int dry_run(self, Reader steps, uint64_t walked) except -1:
        """Like `refusal`, but each step sees the changes of those before it. `walked`: keys that
        the comparisons have read."""
        self.puts = self.changes = self.written = self.given = self.nests = self.joining = 0
        self.walked = walked
        self.most_given = LEVEL3_GIVEN
        self.exact = True
        tree_hold(self.root)                    # so a change copies the nodes that it touches
        try:
            return self.weigh(steps) if walked <= MOST_WALKED else TOO_MUCH
        finally:
            tree_drop(self.root)
            self.exact = False

    cdef int weigh(self, Reader r) except -1:
        """May all of these be done? 0, or the Status that refuses them. The estimate counts what
        earlier steps have put as if it all lay in every range."""
        cdef Step s
        cdef const Item *item
        cdef Reader inner
        cdef Parts parts
        cdef int fault
        while take_step(&r, &s):
            if unlikely(self.has_locks) and s.head.deed in (SET, ADD, REMOVE) and self.protects(
                    self.kv.get(s.key, s.head.key_size)):
                return LOCK_KEY
            if s.head.deed == SET or s.head.deed == ADD:
                fault = self.weigh_put(&s)
                if fault:
                    return fault
            elif s.head.deed == REMOVE:
                self.changes += 1
                self.removes = True
                if self.exact and tree_remove(&self.root, s.key, s.head.key_size) < 0:
                    raise MemoryError
            elif s.head.deed == READ:
                item = self.find(&s)
                self.given += self.written + (0 if item == NULL else item.value_size)
            elif s.head.deed == NEST:
                read_from(&inner, s.value, s.head.value_size)
                take_parts(&inner, &parts)
                self.chosen[self.nests] = self.holds_all(parts.compares)
                self.nests += 1
                fault = TOO_MUCH if self.walked > MOST_WALKED else self.weigh(
                    parts.then if self.chosen[self.nests - 1] else parts.otherwise)
                if fault:
                    return fault
            else:
                self.weigh_range(&s)
            if (self.changes > MOST_CHANGED or self.walked > MOST_WALKED
                    or self.given > self.most_given):
                return TOO_MUCH
        return 0

    cdef int weigh_put(self, const Step *s) except -1:
        """Weighs a SET or an ADD."""
        cdef bint adds = s.head.deed == ADD
        cdef const Item *old
        cdef char digits[DIGITS]
        cdef int64_t n = 0
        self.changes += 1
        if not adds and s.head.number and not s.head.flags & TTL and not self.can_join(s):
            return LEASE_GONE
        if not self.exact:
            self.puts += 1
            self.adds |= adds
            self.uncertain |= adds and self.removes and self.has_locks      # Foresight skips none
            self.written += s.head.key_size + (DIGITS if adds else s.head.value_size)
            return 0
        if not adds:
            return insert(&self.root, s, s.value, s.head.value_size)
        old = self.find(s)
        if not (add_up(NULL, 0, s, &n) if old == NULL else add_up(
                old.data + old.key_size, old.value_size, s, &n)):
            return NO_NUMBER
        return insert(&self.root, s, digits, snprintf(digits, DIGITS, "%lld", <long long>n))

    cdef const Item *find(self, const Step *s) noexcept:
        """Returns the item of the step's key in the state that is weighed, or NULL."""
        cdef Cursor at
        cdef const Item *item
        if not self.exact:
            return self.kv.get(s.key, s.head.key_size)
        item = tree_seek(self.root, &at, s.key, s.head.key_size)
        if item == NULL or compared(item.data, item.key_size, s.key, s.head.key_size):
            return NULL
        return item

    cdef bint protects(self, const Item *item) noexcept:
        """Returns whether this is the key of a lock that was there before the transaction."""
        return (self.has_locks and item != NULL and item.mod_revision <= self.before
                and is_lock_key(item.data, item.key_size, item.lease))

    cdef bint can_join(self, const Step *s) noexcept:
        """Does the lease have room for this key? One that it has already needs none."""
        cdef const Item *item = self.kv.get(s.key, s.head.key_size)
        self.joining += item == NULL or item.lease != s.head.number
        return self.has_lease(self.state, s.head.number, self.joining)

    cdef int weigh_range(self, const Step *s) except -1:
        cdef Span span
        cdef const Item *item
        cdef uint64_t most = s.head.number or <uint64_t>-1, count = 0
        cdef bint gives = s.head.deed == LIST and not s.head.flags & ONLY_COUNT
        cdef list cleared = [] if self.exact and s.head.deed == CLEAR else None
        cdef bytes key
        begin_span(self.root, &span, s.key, s.head.key_size, s.end, s.head.end_size,
                   s.head.flags & REVERSE)
        while span.item != span.stop and count < most and self.walked + count <= MOST_WALKED:
            item = next_item(&span)
            if unlikely(self.has_locks) and s.head.deed == CLEAR and self.protects(item):
                self.walked += 1
                continue
            count += 1
            if cleared is not None:
                cleared.append(item.data[:item.key_size])
            if gives:
                self.given += item.key_size
                if not s.head.flags & ONLY_KEYS:
                    self.given += item.value_size
        count = min(most, count + self.puts)
        self.walked += count
        if s.head.deed == CLEAR:
            self.changes += count
            self.uncertain |= self.removes and self.has_locks
            self.removes = True
        elif gives:
            self.given += self.written
            self.uncertain |= self.removes and span.item != span.stop
        if cleared is not None:
            for key in cleared:
                if tree_remove(&self.root, key, len(key)) < 0:
                    raise MemoryError
        return 0

    # ------------------------------------------------------------------------------------- steps
    cdef int perform(self, Reader r, list results) except -1:
        cdef Step s
        while take_step(&r, &s):
            given = self.do_step(&s, results is not None)
            if results is not None:
                results.append(given)
        return 0

    cdef object do_step(self, const Step *s, bint wanted):
        cdef Command c
        cdef Reader inner
        cdef Parts parts
        cdef list results
        cdef bint held
        cdef int deed = s.head.deed
        if deed == SET or deed == REMOVE:
            c.op = PUT if deed == SET else DELETE
            c.key = s.key
            c.key_size = s.head.key_size
            c.value = s.value
            c.value_size = s.head.value_size
            c.lease = 0 if s.head.flags & TTL else s.head.number
            c.ttl = s.head.number if s.head.flags & TTL else 0
            self.number = self.make(&c)
            return self.number != 0 if wanted else None
        if deed == ADD:
            return self.add(s)
        if deed == CLEAR:
            self.number = self.clear(s)
            return self.number if wanted else None
        if deed == NEST:
            read_from(&inner, s.value, s.head.value_size)
            take_parts(&inner, &parts)
            held = self.chosen[self.nests]
            self.nests += 1
            results = [] if wanted else None
            self.perform(parts.then if held else parts.otherwise, results)
            return (held, results) if wanted else None
        if not wanted:
            return None
        if deed == READ:
            return shown(self.kv.get(s.key, s.head.key_size), True)
        return listed(self.kv, s)

    cdef bint make(self, const Command *c) except -1:
        """All changes have the revision that the first one takes."""
        cdef bint done = self.change(self.state, c)
        self.kv.revision = self.before
        self.changed |= done
        return done

    cdef object add(self, const Step *s):
        cdef const Item *item = self.kv.get(s.key, s.head.key_size)
        cdef Command c
        cdef char digits[DIGITS]
        cdef int64_t n = 0
        if not (add_up(NULL, 0, s, &n) if item == NULL else add_up(
                item.data + item.key_size, item.value_size, s, &n)):
            raise InvariantError("a number is none that was foreseen as one")
        c.op = PUT
        c.key = s.key
        c.key_size = s.head.key_size
        c.value = digits
        c.value_size = snprintf(digits, DIGITS, "%lld", <long long>n)
        c.lease = 0 if item == NULL else item.lease
        c.ttl = s.head.number if item == NULL and s.head.flags & TTL else 0
        self.make(&c)
        self.number = <uint64_t>n
        return n

    cdef uint64_t clear(self, const Step *s) except? 0:
        """Deletes the keys of a range except those of locks. Each is found anew: the tree is
        another one each time."""
        cdef char key[MAX_KEY]
        cdef uint64_t count = 0
        cdef const Item *item
        cdef Cursor at
        cdef Command c
        memset(&c, 0, sizeof(c))
        c.op = DELETE
        c.key = key
        while s.head.number == 0 or count < s.head.number:
            item = (tree_seek(self.kv.root, &at, key, c.key_size) if count else
                    tree_seek(self.kv.root, &at, s.key, s.head.key_size))
            while is_below_end(item, s) and self.protects(item):
                item = tree_next(&at)
            if not is_below_end(item, s):
                break
            c.key_size = item.key_size
            memcpy(key, item.data, item.key_size)
            self.make(&c)
            count += 1
        return count


def evaluate(KV kv not None, bytes command not None):
    cdef Txn txn = Txn.__new__(Txn)
    cdef Command c
    cdef Outcome out
    cdef Reader r
    cdef Parts parts
    if command_decode(command, len(command), &c) or c.op != TXN:
        raise InvariantError("the command is no transaction")
    r = c.changes
    take_parts(&r, &parts)
    if not (only_reads(parts.then) and only_reads(parts.otherwise)):
        raise InvariantError("a transaction that may write has to go through the log")
    txn.most_given = LEVEL3_GIVEN
    txn.run(None, NULL, NULL, kv, &c, True, &out)
    if out.status == TOO_MUCH:
        raise failure("TOO_MUCH_AT_ONCE")
    return out.status == OK, kv.revision, out.number, txn.results


cdef inline bint is_below_end(const Item *item, const Step *s) noexcept:
    return item != NULL and (s.head.end_size == 0 or compared(item.data, item.key_size, s.end,
                                                              s.head.end_size) < 0)


cdef bint only_reads(Reader r) noexcept:
    cdef Step s
    while take_step(&r, &s):
        if s.head.deed != READ and s.head.deed != LIST:
            return False
    return True


cdef int insert(Node **root, const Step *s, const char *value, uint32_t size) except -1:
    """Gives the step's key this value in the tree of a dry run."""
    cdef Item *item = item_new(s.key, s.head.key_size, value, size)
    if item == NULL:
        raise MemoryError
    if tree_insert(root, item) < 0:
        item_drop(item)
        raise MemoryError
    return 0


# --------------------------------------------------------------------------------------- numbers
cdef uint64_t number_of(int what, const Item *item) noexcept:
    if item == NULL:
        return 0
    if what == VERSION:
        return item.version
    if what == CREATED:
        return item.create_revision
    return item.lease if what == LEASED else item.mod_revision


cdef inline bint number_holds(const Comparison *c, uint64_t found) noexcept:
    return relates(c.head.relation, (found > c.head.number) - (found < c.head.number))


cdef inline bint value_holds(const Comparison *c, const Item *item) noexcept:
    return relates(c.head.relation, compared(item.data + item.key_size, item.value_size, c.value,
                                             c.head.value_size))


cdef inline int compared(const char *a, size_t a_size, const char *b, size_t b_size) noexcept:
    cdef int order = memcmp(a, b, min(a_size, b_size))
    return order if order else (a_size > b_size) - (a_size < b_size)


cdef inline bint relates(int relation, int order) noexcept:
    if relation == EQUAL:
        return order == 0
    if relation == UNEQUAL:
        return order != 0
    return order > 0 if relation == ABOVE else order < 0


# --------------------------------------------------------------------------------------- results
cdef object shown(const Item *item, bint whole):
    """(key, value, mod_revision, create_revision, version, lease); None: there is no such key."""
    cdef object value = None
    if item == NULL:
        return None
    if whole:
        value = PyBytes_FromStringAndSize(item.data + item.key_size, item.value_size)
    return (PyBytes_FromStringAndSize(item.data, item.key_size), value,
            item.mod_revision, item.create_revision, item.version, item.lease)


cdef object listed(KV kv, const Step *s):
    """The items of a range, or their number."""
    cdef Span span
    cdef uint64_t most = s.head.number or <uint64_t>-1, count = 0
    cdef list found = []
    cdef const Item *item
    begin_span(kv.root, &span, s.key, s.head.key_size, s.end, s.head.end_size,
               s.head.flags & REVERSE)
    while span.item != span.stop and count < most:
        item = next_item(&span)
        count += 1
        if not s.head.flags & ONLY_COUNT:
            found.append(shown(item, not s.head.flags & ONLY_KEYS))
    return count if s.head.flags & ONLY_COUNT else found


# ---------------------------------------------------------------------------------------- ranges
cdef void begin_span(const Node *root, Span *span, const char *key, size_t key_size,
                     const char *end, size_t end_size, bint reverse) noexcept:
    """From `key` on up to `end`, which is left out; an empty one is none."""
    cdef Cursor beyond
    span.reverse = reverse
    if reverse:
        span.item = tree_seek_below(root, &span.at, end if end_size else NULL, end_size)
        span.stop = tree_seek_below(root, &beyond, key, key_size)
    else:
        span.item = tree_seek(root, &span.at, key, key_size)
        span.stop = tree_seek(root, &beyond, end, end_size) if end_size else NULL


cdef inline const Item *next_item(Span *span) noexcept:
    cdef const Item *item = span.item
    span.item = tree_previous(&span.at) if span.reverse else tree_next(&span.at)
    return item

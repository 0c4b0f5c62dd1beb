"""Evaluates, validates and applies transactions. See txn.pxd."""
cimport cython
from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.stdint cimport int64_t
from libc.stdio cimport snprintf
from libc.string cimport memcpy, memset

from dengine._core.base.fields cimport compare_bytes, read_from
from dengine._core.base.interfaces cimport (CONFLICT, LEASE_GONE, LOCK_KEY, MAX_KEY, NO_NUMBER, OK,
                                            TOO_MUCH, unlikely)
from dengine._core.base.native cimport PyGC_Disable, PyGC_Enable
from dengine._core.base.sizes cimport TINY
from dengine._core.store.command cimport COMMAND_HEADER, DELETE, PUT, TXN, command_decode
from dengine._core.store.kv cimport Lookup
from dengine._core.store.leases cimport is_lock_key
from dengine._core.store.numbers cimport DIGITS, AddValidator, add_to_item
from dengine._core.store.tree cimport (Cursor, item_drop, item_new, tree_drop, tree_hold,
                                       tree_insert, tree_next, tree_previous, tree_remove,
                                       tree_seek, tree_seek_below)
from dengine._core.store.txn_codec cimport (ADD, CLEAR, COUNT, CREATED, EQUAL, GREATER, LEASED,
                                            LIST, NEST, NEWEST, NOT_EQUAL, ONLY_COUNT, ONLY_KEYS,
                                            READ, REMOVE, REPORT_FOUND, REVERSE, SET, TOUCH, TTL,
                                            VALUE, VERSION, Parts, take_comparison, take_operation,
                                            take_parts)

from dengine._model.outcomes import failure
from dengine.errors import InvariantError

MAX_READ_KEYS = MAX_SCANNED_KEYS
MAX_READ_BYTES = V3_RESULT_BYTES

cdef enum:
    AHEAD = 8                   # operations between a prefetch and the use of its data
    PREFETCH_BYTES = 2048       # of all operations; with fewer, prefetching gains nothing
    RESULT_OVERHEAD = 256       # bytes of the Python objects for one result or row, roughly

ROW_BYTES = RESULT_OVERHEAD

cdef struct RangeIterator:      # the remaining items of a range, in either direction
    Cursor at
    const Item *item            # the next item; equals `stop` at the end
    const Item *stop
    bint reverse


@cython.final
cdef class Txn:
    cdef int run(self, object state, Change change, HasLease has_lease, KV kv, const Command *c,
                 bint want_results, Outcome *out) except -1:
        cdef Reader r = c.changes
        cdef Reader operations
        cdef Parts parts
        cdef uint64_t failed, found, scanned
        cdef bint succeeded
        take_parts(&r, &parts)
        self.results = None
        self.scanned = self.puts = self.changes = self.written = self.result_bytes = 0
        self.nested_count = self.attaching = 0
        self.number = self.found = 0
        self.adds = self.changed = self.removes = self.uncertain = False
        self.kv = kv
        self.root = kv.root
        self.has_lease = has_lease
        self.change = change
        self.state = state
        self.before = out.revision = kv.revision
        succeeded = self.holds_all(parts.compares)
        operations = parts.then if succeeded else parts.otherwise
        # Save which comparison failed and what it found, since later stages overwrite both.
        failed = self.number
        found = self.found
        out.number = 0
        scanned = self.scanned
        out.status = self.validate(operations)
        if unlikely(out.status == TOO_MUCH or self.uncertain):
            if self.max_result_bytes == V3_RESULT_BYTES:
                out.status = self.dry_run(operations, scanned)
            elif out.status == OK and want_results:
                # The transaction must be applied, but oversized results can be discarded.
                want_results = self.dry_run(operations, scanned) == OK
        if out.status == OK:
            self.number = 0
            self.nested_count = 0
            self.results = [] if want_results else None
            # The flag stays set if memory runs out when only some changes have been applied.
            kv.torn = change != NULL
            self.run_operations(operations, self.results)
            kv.revision = self.before + self.changed
            kv.torn = False
            out.status = OK if succeeded else CONFLICT
            out.revision = found if not succeeded and parts.flags & REPORT_FOUND else kv.revision
            out.number = self.number if succeeded else failed
        self.state = self.kv = None
        return 0

    cdef int move_results(self, Waiter waiter) except -1:
        """Hand the results, which may be large, to the waiter without keeping a reference."""
        waiter.results = self.results
        self.results = None
        return 0

    cdef int reset(self) noexcept:
        """Clear the last transaction's results, so that a deduplicated retry does not get them."""
        self.results = None
        self.changes = self.scanned = self.result_bytes = 0
        return 0

    # ------------------------------------------------------------------------------- comparisons
    cdef bint holds_all(self, Reader r) noexcept:
        """Return whether all comparisons hold. The first failure sets `number` and `found`."""
        cdef Comparison c
        cdef uint64_t position = 0
        while take_comparison(&r, &c):
            if not (self.holds_for_all(&c) if c.head.ranged else self.holds(&c)):
                self.number = position
                return False
            position += 1
        return True

    cdef bint holds(self, const Comparison *c) noexcept:
        cdef const Item *item = self.kv.get(c.key, c.head.key_size)
        if c.head.target == VALUE:
            self.found = 0 if item == NULL else item.mod_revision
            return item != NULL and value_holds(c, item)
        self.found = number_of(c.head.target, item)
        return number_holds(c, self.found)

    cdef bint holds_for_all(self, const Comparison *c) noexcept:
        """Compare every key of a range, or the range's COUNT, NEWEST or OLDEST."""
        cdef RangeIterator span
        cdef const Item *item
        cdef uint64_t count = 0, newest = 0, oldest = 0
        begin_range(self.kv.root, &span, c.key, c.head.key_size, c.end, c.head.end_size, False)
        while span.item != span.stop and self.scanned <= MAX_SCANNED_KEYS:
            item = next_item(&span)
            self.scanned += 1
            count += 1
            newest = max(newest, item.mod_revision)
            oldest = min(oldest, item.create_revision) if oldest else item.create_revision
            if c.head.target < COUNT:
                self.found = number_of(c.head.target, item)
                if not (value_holds(c, item) if c.head.target == VALUE
                        else number_holds(c, self.found)):
                    return False
        if c.head.target < COUNT:
            if count == 0:
                self.found = 0
            return count != 0 or (c.head.target != VALUE and number_holds(c, 0))
        self.found = (count if c.head.target == COUNT else newest if c.head.target == NEWEST
                      else oldest)
        return number_holds(c, self.found)

    # ------------------------------------------------------------------------------------ limits
    cdef int validate(self, Reader operations) except -1:
        """Return OK, or the Status with which these operations are rejected."""
        cdef AddValidator validator
        cdef int error = self.estimate(operations) if self.scanned <= MAX_SCANNED_KEYS else TOO_MUCH
        cdef Reader rest = operations
        cdef Operation op
        cdef int64_t n
        if error or not self.adds:
            return error
        # A lone add has no earlier operation to take into account, and so needs no validator.
        if take_operation(&rest, &op) and op.head.kind == ADD and rest.at == rest.end:
            return OK if add_to_item(self.kv.get(op.key, op.head.key_size), &op, &n) else NO_NUMBER
        validator = AddValidator.__new__(AddValidator)
        validator.kv = self.kv
        validator.values = {}
        validator.nested_succeeded = self.nested_succeeded
        validator.scan_budget = MAX_SCANNED_KEYS
        return validator.check(operations)

    cdef int dry_run(self, Reader operations, uint64_t scanned) except -1:
        """Like `validate`, but each operation sees the changes of earlier ones.

        `scanned` is the number of keys that the comparisons have read.
        """
        self.puts = self.changes = self.written = self.result_bytes = 0
        self.nested_count = self.attaching = 0
        self.scanned = scanned
        self.max_result_bytes = V3_RESULT_BYTES
        self.exact = True
        # With an extra reference, changes copy the nodes that they touch, so the dry run leaves the
        # store's own tree as it is.
        tree_hold(self.root)
        try:
            return self.estimate(operations) if scanned <= MAX_SCANNED_KEYS else TOO_MUCH
        finally:
            tree_drop(self.root)
            self.exact = False

    cdef int estimate(self, Reader r) except -1:
        """Check the operations against the limits. Return 0, or the Status that rejects them.

        Outside a dry run, earlier puts are assumed to fall in every range.
        """
        cdef Operation op
        cdef const Item *item
        cdef Reader inner
        cdef Parts parts
        cdef int error
        while take_operation(&r, &op):
            if (unlikely(self.has_locks) and op.head.kind in (SET, ADD, REMOVE, TOUCH)
                    and self.is_protected(self.kv.get(op.key, op.head.key_size))):
                return LOCK_KEY
            if op.head.kind == SET or op.head.kind == ADD:
                error = self.estimate_put(&op)
                if error:
                    return error
            elif op.head.kind == REMOVE:
                self.changes += 1
                self.removes = True
                if self.exact and tree_remove(&self.root, op.key, op.head.key_size) < 0:
                    raise MemoryError
            elif op.head.kind == READ or op.head.kind == TOUCH:     # both copy the value
                if op.head.kind == TOUCH:
                    self.changes += 1
                item = self.find(&op)
                self.result_bytes += self.written + (0 if item == NULL else item.value_size)
            elif op.head.kind == NEST:
                read_from(&inner, op.value, op.head.value_size)
                take_parts(&inner, &parts)
                self.nested_succeeded[self.nested_count] = self.holds_all(parts.compares)
                self.nested_count += 1
                error = TOO_MUCH if self.scanned > MAX_SCANNED_KEYS else self.estimate(
                    parts.then if self.nested_succeeded[self.nested_count - 1] else parts.otherwise)
                if error:
                    return error
            else:
                self.estimate_range(&op)
            if (self.changes > MAX_CHANGED_KEYS or self.scanned > MAX_SCANNED_KEYS
                    or self.result_bytes > self.max_result_bytes):
                return TOO_MUCH
        return 0

    cdef int estimate_put(self, const Operation *op) except -1:
        """Account for a SET or an ADD. Return 0, or the Status that rejects it."""
        cdef bint adds = op.head.kind == ADD
        cdef char digits[DIGITS]
        cdef int64_t n = 0
        self.changes += 1
        if not adds and op.head.number and not op.head.flags & TTL and not self.can_attach(op):
            return LEASE_GONE
        if not self.exact:
            self.puts += 1
            self.adds |= adds
            # AddValidator does not skip lock keys in range deletes.
            self.uncertain |= adds and self.removes and self.has_locks
            self.written += op.head.key_size + (DIGITS if adds else op.head.value_size)
            return 0
        if not adds:
            return insert(&self.root, op, op.value, op.head.value_size)
        if not add_to_item(self.find(op), op, &n):
            return NO_NUMBER
        return insert(&self.root, op, digits, snprintf(digits, DIGITS, "%lld", <long long>n))

    cdef const Item *find(self, const Operation *op) noexcept:
        """Return the item of the operation's key in the tree being estimated, or NULL."""
        cdef Cursor at
        cdef const Item *item
        if not self.exact:
            return self.kv.get(op.key, op.head.key_size)
        item = tree_seek(self.root, &at, op.key, op.head.key_size)
        if item == NULL or compare_bytes(item.data, item.key_size, op.key, op.head.key_size):
            return NULL
        return item

    cdef bint is_protected(self, const Item *item) noexcept:
        """Return whether this is a lock key that existed before the transaction."""
        return (self.has_locks and item != NULL and item.mod_revision <= self.before
                and is_lock_key(item.data, item.key_size, item.lease))

    cdef bint can_attach(self, const Operation *op) noexcept:
        """Return whether the lease has capacity for this key. An attached key needs none."""
        cdef const Item *item = self.kv.get(op.key, op.head.key_size)
        if item == NULL or item.lease != op.head.number:
            self.attaching += 1
        return self.has_lease(self.state, op.head.number, self.attaching)

    cdef int estimate_range(self, const Operation *op) except -1:
        cdef RangeIterator span
        cdef const Item *item
        cdef uint64_t limit = op.head.number or <uint64_t>-1, count = 0
        cdef bint returns_items = op.head.kind == LIST and not op.head.flags & ONLY_COUNT
        cdef list cleared = [] if self.exact and op.head.kind == CLEAR else None
        cdef bytes key
        begin_range(self.root, &span, op.key, op.head.key_size, op.end, op.head.end_size,
                    op.head.flags & REVERSE)
        while span.item != span.stop and count < limit and self.scanned + count <= MAX_SCANNED_KEYS:
            item = next_item(&span)
            if unlikely(self.has_locks) and op.head.kind == CLEAR and self.is_protected(item):
                self.scanned += 1
                continue
            count += 1
            if cleared is not None:
                cleared.append(item.data[:item.key_size])
            if returns_items:
                self.result_bytes += item.key_size
                if not op.head.flags & ONLY_KEYS:
                    self.result_bytes += item.value_size
        count = min(limit, count + self.puts)
        self.scanned += count
        if op.head.kind == CLEAR:
            self.changes += count
            self.uncertain |= self.removes and self.has_locks
            self.removes = True
        elif returns_items:
            self.result_bytes += self.written
            self.uncertain |= self.removes and span.item != span.stop
        if cleared is not None:
            for key in cleared:
                if tree_remove(&self.root, key, len(key)) < 0:
                    raise MemoryError
        return 0

    # -------------------------------------------------------------------------------- operations
    cdef int run_operations(self, Reader r, list results) except -1:
        cdef Operation op, later
        cdef Reader ahead = r
        cdef Lookup lookups[2 * AHEAD]
        cdef uint32_t sizes[2 * AHEAD]
        cdef uint32_t done = 0, sought = 0, fetched = 0
        cdef bint is_long = r.end - r.at > PREFETCH_BYTES
        while take_operation(&r, &op):
            while is_long and sought < done + 2 * AHEAD and take_operation(&ahead, &later):
                self.kv.seek(later.key, later.head.key_size, &lookups[sought % (2 * AHEAD)])
                sizes[sought % (2 * AHEAD)] = later.head.key_size + later.head.value_size
                sought += 1
            while fetched < min(sought, done + AHEAD):
                self.kv.prefetch_item(&lookups[fetched % (2 * AHEAD)], sizes[fetched % (2 * AHEAD)])
                fetched += 1
            done += 1
            result = self.run_operation(&op, results is not None)
            if results is not None:
                results.append(result)
        return 0

    cdef object run_operation(self, const Operation *op, bint want_results):
        cdef Command c
        cdef Reader inner
        cdef Parts parts
        cdef list results
        cdef bint succeeded
        cdef int kind = op.head.kind
        if kind == SET or kind == REMOVE:
            c.op = PUT if kind == SET else DELETE
            c.key = op.key
            c.key_size = op.head.key_size
            c.value = op.value
            c.value_size = op.head.value_size
            c.lease = 0 if op.head.flags & TTL else op.head.number
            c.ttl = op.head.number if op.head.flags & TTL else 0
            self.number = self.apply_change(&c)
            return self.number != 0 if want_results else None
        if kind == ADD:
            return self.add(op)
        if kind == TOUCH:
            self.number = self.touch(op)
            return self.number != 0
        if kind == CLEAR:
            self.number = self.clear(op)
            return self.number if want_results else None
        if kind == NEST:
            read_from(&inner, op.value, op.head.value_size)
            take_parts(&inner, &parts)
            succeeded = self.nested_succeeded[self.nested_count]
            self.nested_count += 1
            results = [] if want_results else None
            self.run_operations(parts.then if succeeded else parts.otherwise, results)
            return (succeeded, results) if want_results else None
        if not want_results:
            return None
        if kind == READ:
            return item_row(self.kv.get(op.key, op.head.key_size), True)
        return read_range(self.kv, op)

    cdef bint apply_change(self, const Command *c) except -1:
        """Apply one change. All changes of a transaction share one revision."""
        cdef bint done = self.change(self.state, c)
        self.kv.revision = self.before
        self.changed |= done
        return done

    cdef object add(self, const Operation *op):
        cdef const Item *item = self.kv.get(op.key, op.head.key_size)
        cdef Command c
        cdef char digits[DIGITS]
        cdef int64_t n = 0
        if not add_to_item(item, op, &n):
            raise InvariantError("an add operation failed after passing validation")
        c.op = PUT
        c.key = op.key
        c.key_size = op.head.key_size
        c.value = digits
        c.value_size = snprintf(digits, DIGITS, "%lld", <long long>n)
        c.lease = 0 if item == NULL else item.lease
        c.ttl = op.head.number if item == NULL and op.head.flags & TTL else 0
        self.apply_change(&c)
        self.number = <uint64_t>n
        return n

    cdef bint touch(self, const Operation *op) except -1:
        """Put the key's own value with a new TTL or none. Return whether the key exists."""
        cdef const Item *item = self.kv.get(op.key, op.head.key_size)
        cdef Command c
        cdef bytes value
        if item == NULL:
            return False
        # Copy the value, because the put may free the item that holds it.
        value = (item.data + item.key_size)[:item.value_size]
        c.op = PUT
        c.key = op.key
        c.key_size = op.head.key_size
        c.value = value
        c.value_size = item.value_size
        c.lease = 0
        c.ttl = op.head.number
        return self.apply_change(&c)

    cdef uint64_t clear(self, const Operation *op) except? 0:
        """Delete the keys of a range except lock keys, and return their number.

        Seeks again after each delete, because that invalidates the cursor.
        """
        cdef char key[MAX_KEY]
        cdef uint64_t count = 0
        cdef const Item *item
        cdef Cursor at
        cdef Command c
        memset(&c, 0, sizeof(c))
        c.op = DELETE
        c.key = key
        while op.head.number == 0 or count < op.head.number:
            item = (tree_seek(self.kv.root, &at, key, c.key_size) if count else
                    tree_seek(self.kv.root, &at, op.key, op.head.key_size))
            while is_below_end(item, op) and self.is_protected(item):
                item = tree_next(&at)
            if not is_below_end(item, op):
                break
            c.key_size = item.key_size
            memcpy(key, item.data, item.key_size)
            self.apply_change(&c)
            count += 1
        return count


cpdef bint is_read_only(bytes command) noexcept:
    cdef const char *start = command
    cdef Command c
    cdef Reader r
    if len(command) <= COMMAND_HEADER or start[0] != TXN:
        return False
    read_from(&r, start + COMMAND_HEADER, len(command) - COMMAND_HEADER)
    return only_reads(r, False) and command_decode(start, len(command), &c) == 0


cpdef tuple evaluate(KV kv, bytes command):
    cdef Txn txn = Txn.__new__(Txn)
    cdef Command c
    cdef Outcome out
    cdef bint gc_was_enabled
    if command_decode(command, len(command), &c) or not is_read_only(command):
        raise InvariantError("a transaction that may write must go through the log")
    if kv.torn:                                 # a snapshot is being loaded in its place
        raise failure("NO_LEADER")
    txn.max_result_bytes = V3_RESULT_BYTES
    gc_was_enabled = PyGC_Disable()             # a finalizer would let other threads write
    try:
        txn.run(None, NULL, NULL, kv, &c, True, &out)
    finally:
        if gc_was_enabled:
            PyGC_Enable()
    if out.status == TOO_MUCH:
        raise failure("TOO_MUCH_AT_ONCE")
    return out.status == OK, out.revision, out.number, txn.results


cdef inline bint is_below_end(const Item *item, const Operation *op) noexcept:
    return item != NULL and (
        op.head.end_size == 0
        or compare_bytes(item.data, item.key_size, op.end, op.head.end_size) < 0)


cdef bint only_reads(Reader r, bint nested) noexcept:
    cdef Parts parts
    cdef Reader inner
    cdef Operation op
    take_parts(&r, &parts)
    while take_operation(&parts.then, &op) or take_operation(&parts.otherwise, &op):
        if op.head.kind == NEST and not nested:
            read_from(&inner, op.value, op.head.value_size)
            if not only_reads(inner, True):
                return False
        elif op.head.kind != READ and op.head.kind != LIST:
            return False
    return True


cdef int insert(Node **root, const Operation *op, const char *value, uint32_t size) except -1:
    """Set the operation's key to `value` in the tree of a dry run."""
    cdef Item *item = item_new(op.key, op.head.key_size, value, size)
    if item == NULL:
        raise MemoryError
    if tree_insert(root, item) < 0:
        item_drop(item)
        raise MemoryError
    return 0


# --------------------------------------------------------------------------------------- numbers
cdef uint64_t number_of(int target, const Item *item) noexcept:
    if item == NULL:
        return 0
    if target == VERSION:
        return item.version
    if target == CREATED:
        return item.create_revision
    return item.lease if target == LEASED else item.mod_revision


cdef inline bint number_holds(const Comparison *c, uint64_t found) noexcept:
    return satisfies(c.head.relation, (found > c.head.number) - (found < c.head.number))


cdef inline bint value_holds(const Comparison *c, const Item *item) noexcept:
    return satisfies(c.head.relation, compare_bytes(item.data + item.key_size, item.value_size,
                                                    c.value, c.head.value_size))


cdef inline bint satisfies(int relation, int order) noexcept:
    if relation == EQUAL:
        return order == 0
    if relation == NOT_EQUAL:
        return order != 0
    return order > 0 if relation == GREATER else order < 0


# --------------------------------------------------------------------------------------- results
def estimate_results(KV kv not None, bytes command not None) -> int:
    cdef Command c
    cdef uint64_t size, rows = 0
    if command_decode(command, len(command), &c) or c.op != TXN or kv.torn:
        # A command that is invalid needs no estimate, as it is rejected when it is submitted.
        return 0
    size = bytes_read(kv, c.changes, &rows)
    return min(size, <uint64_t>V3_RESULT_BYTES) + rows * RESULT_OVERHEAD


cdef uint64_t bytes_read(KV kv, Reader r, uint64_t *rows) noexcept:
    """Return the size of the keys and values that both branches read, and add to `rows`."""
    cdef Parts parts
    cdef Reader inner
    cdef Operation op
    cdef RangeIterator span
    cdef const Item *item
    cdef uint64_t last, size = 0
    take_parts(&r, &parts)
    while take_operation(&parts.then, &op) or take_operation(&parts.otherwise, &op):
        rows[0] += 1
        if op.head.kind == NEST:
            read_from(&inner, op.value, op.head.value_size)
            size += bytes_read(kv, inner, rows)
        elif op.head.kind == READ and (item := kv.get(op.key, op.head.key_size)) != NULL:
            size += item.key_size + item.value_size
        elif op.head.kind == LIST and op.head.flags & ONLY_COUNT:
            # A count has a short result, but may scan many keys, so it must not count as free.
            size += TINY
        elif op.head.kind == LIST:
            begin_range(kv.root, &span, op.key, op.head.key_size, op.end, op.head.end_size,
                        op.head.flags & REVERSE)
            last = rows[0] + (op.head.number or <uint64_t>MAX_SCANNED_KEYS)
            while span.item != span.stop and rows[0] < last and rows[0] <= MAX_SCANNED_KEYS:
                item = next_item(&span)
                rows[0] += 1
                size += item.key_size + (0 if op.head.flags & ONLY_KEYS else item.value_size)
    return size


def results_size(results) -> int:
    return size_of(results)


cdef Py_ssize_t size_of(object result) except -1:
    cdef Py_ssize_t size = len(<list>result) * RESULT_OVERHEAD if type(result) is list else 0
    if type(result) is bytes:
        return len(<bytes>result)
    if type(result) is list or type(result) is tuple:
        for each in result:
            size += size_of(each)
    return size


cdef object item_row(const Item *item, bint whole):
    """Return (key, value, mod_revision, create_revision, version, lease), or None for NULL."""
    cdef object value = None
    if item == NULL:
        return None
    if whole:
        value = PyBytes_FromStringAndSize(item.data + item.key_size, item.value_size)
    return (PyBytes_FromStringAndSize(item.data, item.key_size), value,
            item.mod_revision, item.create_revision, item.version, item.lease)


cdef object read_range(KV kv, const Operation *op):
    """Return the rows of a range, or their count."""
    cdef RangeIterator span
    cdef uint64_t limit = op.head.number or <uint64_t>-1, count = 0
    cdef list found = []
    cdef const Item *item
    begin_range(kv.root, &span, op.key, op.head.key_size, op.end, op.head.end_size,
                op.head.flags & REVERSE)
    while span.item != span.stop and count < limit:
        item = next_item(&span)
        count += 1
        if not op.head.flags & ONLY_COUNT:
            found.append(item_row(item, not op.head.flags & ONLY_KEYS))
    return count if op.head.flags & ONLY_COUNT else found


# ---------------------------------------------------------------------------------------- ranges
cdef void begin_range(const Node *root, RangeIterator *span, const char *key, size_t key_size,
                      const char *end, size_t end_size, bint reverse) noexcept:
    """Start iterating over [key, end). An empty `end` means unbounded."""
    cdef Cursor beyond
    span.reverse = reverse
    if reverse:
        span.item = tree_seek_below(root, &span.at, end if end_size else NULL, end_size)
        span.stop = tree_seek_below(root, &beyond, key, key_size)
    else:
        span.item = tree_seek(root, &span.at, key, key_size)
        span.stop = tree_seek(root, &beyond, end, end_size) if end_size else NULL


cdef inline const Item *next_item(RangeIterator *span) noexcept:
    cdef const Item *item = span.item
    span.item = tree_previous(&span.at) if span.reverse else tree_next(&span.at)
    return item

"""The checking algorithm behind `witness`: finds a contradiction among the reported revisions.

Each key is replayed in revision order, and real-time order is checked in a single sweep. A write
with an unknown outcome is placed where a read observed its value. Unobserved ones are only counted:
enough of them must have started early enough to account for every otherwise unexplained effect.
File handling and the formatting of violations are left to `witness`.
"""
cimport cython
from libc.stdint cimport INT64_MAX, int64_t, uint8_t, uint32_t, uint64_t
from libc.stdlib cimport calloc, free, malloc, realloc
from libc.string cimport memset

from tests.campaigns.histories._order cimport Order, Place, hash_of, unplaced

cdef enum:
    GET, PUT, DELETE, CAS                           # kind
    OK = 0, CONFLICT, MISSING, REFUSED, UNKNOWN     # outcome
    ANY = -1                                        # expect: it must exist
    NO_CONDITION = -2                               # expect: none
    NO_OP = 0xFFFFFFFF                              # no operation

KINDS = {"get": GET, "put": PUT, "delete": DELETE, "cas": CAS}
OUTCOMES = {"ok": OK, "conflict": CONFLICT, "missing": MISSING, "refused": REFUSED,
            "unknown": UNKNOWN}

cdef struct Op:
    int64_t start
    int64_t end
    int64_t revision    # 0 if unknown; for a conflict, the sweep sets the lowest possible one
    int64_t mod         # for an unknown write, the sweep sets a lower bound of its revision
    int64_t expect
    int64_t offset      # the caller's reference to the operation
    uint64_t value      # hash
    uint32_t key
    uint32_t life
    uint8_t kind
    uint8_t outcome
    bint eventual


class Found(Exception):  # noqa: N818
    """The first contradiction. Its arguments are a message and the operations involved."""


cdef class Replay:
    """Add all operations of a history, then call `check` once."""
    cdef Op *ops
    cdef size_t n, capacity
    cdef int64_t base                   # -1: not known
    cdef dict keys, lives
    cdef Order changes                  # with a known revision, by revision
    cdef Order of_key                   # the same by (key, revision)
    cdef Order claims                   # unacknowledged revisions that conditions refer to
    cdef Order spare                    # unplaced unknown writes by (2 * key + writes, floor)
    cdef Order needs                    # (lowest revision - 1, op) of effects to be explained
    cdef list needs_last                # the highest possible revision of each need
    cdef int64_t *deleted               # per key: earliest start of an unknown delete

    def __cinit__(self, base=None):
        self.base = -1 if base is None else base
        self.keys = {}
        self.lives = {}
        self.changes = Order()
        self.of_key = Order()
        self.claims = Order()
        self.spare = Order()
        self.needs = Order()
        self.needs_last = []

    def __dealloc__(self):
        free(self.ops)
        free(self.deleted)

    def __len__(self):
        return self.n

    def offset(self, size_t i):
        return self.ops[i].offset

    def add(self, op not None, int64_t offset):
        cdef Op *to
        cdef Op *ops
        if self.n == self.capacity:
            self.capacity = self.capacity + self.capacity // 4 + 16
            ops = <Op *>realloc(self.ops, self.capacity * sizeof(Op))
            if ops == NULL:
                raise MemoryError
            self.ops = ops
        to = &self.ops[self.n]
        to.kind = KINDS[op.kind]
        to.outcome = OUTCOMES[op.outcome]
        to.eventual = op.policy == "eventual"
        to.start = op.start
        to.end = op.end
        to.revision = op.revision
        to.mod = op.mod
        to.expect = NO_CONDITION if op.expect is None else op.expect
        to.offset = offset
        to.value = 0 if op.value is None else hash_of(op.value)
        to.key = self.keys.setdefault(op.key, len(self.keys))
        to.life = self.lives.setdefault((op.node, op.life), len(self.lives))
        if to.outcome == UNKNOWN:
            to.revision = to.mod = 0
        self.n += 1

    def check(self):
        """Raise Found on a contradiction. Each step relies on the preceding ones."""
        self.place_reads()
        self.order_changes()
        self.order_claims()
        self.sweep()
        self.order_spare()
        self.walk()
        self.fill()

    # ------------------------------------------------------------ values
    cdef int place_reads(self) except -1:
        """Check that every value read was written, at exactly one revision."""
        cdef size_t size = 16, i, slot
        cdef uint32_t *table
        cdef Op *op
        while size < 2 * self.n:
            size *= 2
        table = <uint32_t *>calloc(size, sizeof(uint32_t))
        if table == NULL:
            raise MemoryError
        try:
            for i in range(self.n):
                op = &self.ops[i]
                if op.kind == PUT or op.kind == CAS:
                    slot = op.value & (size - 1)
                    while table[slot]:
                        if self.ops[table[slot] - 1].value == op.value:
                            raise ValueError(f"operations {table[slot] - 1} and {i} write the "
                                             "same value, but this check needs unique values")
                        slot = (slot + 1) & (size - 1)
                    table[slot] = <uint32_t>i + 1
            for i in range(self.n):
                op = &self.ops[i]
                if op.kind == GET and op.outcome == OK:
                    slot = op.value & (size - 1)
                    while table[slot] and self.ops[table[slot] - 1].value != op.value:
                        slot = (slot + 1) & (size - 1)
                    if not table[slot]:
                        raise Found("a value was read that was never written", [i])
                    self.place(<uint32_t>i, table[slot] - 1)
        finally:
            free(table)
        return 0

    cdef int place(self, uint32_t reader, uint32_t writer) except -1:
        cdef Op *r = &self.ops[reader]
        cdef Op *w = &self.ops[writer]
        if w.key != r.key:
            raise Found("a value was read under another key", [writer, reader])
        if w.outcome == REFUSED or w.outcome == CONFLICT:
            raise Found("a write that was refused was applied", [writer, reader])
        if r.mod > r.revision:
            raise Found("a value was read at a revision before its own", [writer, reader])
        if w.revision == 0:
            w.revision = r.mod
        elif w.revision != r.mod:
            raise Found("one write has two revisions: it was applied twice", [writer, reader])
        return 0

    # ------------------------------------------------------------ revisions
    cdef bint is_change(self, const Op *op) noexcept:
        return (op.kind != GET and (op.outcome == OK or op.outcome == UNKNOWN)
                and op.revision > 0)

    cdef int order_changes(self) except -1:
        cdef uint32_t i
        cdef size_t k
        cdef Op *op
        for i in range(<uint32_t>self.n):
            op = &self.ops[i]
            if self.is_change(op):
                self.changes.add(0, op.revision, i)
                self.of_key.add(op.key, op.revision, i)
                if op.revision <= self.base:
                    raise Found("a write has a revision from before the history began", [i])
            elif op.kind != GET and op.outcome == OK:
                raise Found("an acknowledged write has no revision", [i])
        self.changes.sort()
        self.of_key.sort()
        for k in range(1, self.changes.n):
            if self.changes.at[k - 1].rank == self.changes.at[k].rank:
                raise Found("two writes have the same revision",
                            [self.changes.at[k - 1].op, self.changes.at[k].op])
        return 0

    cdef uint32_t change_at(self, int64_t revision) noexcept:
        cdef size_t k = self.changes.after(0, revision)
        if k and self.changes.at[k - 1].rank == revision:
            return self.changes.at[k - 1].op
        return NO_OP

    cdef int order_claims(self) except -1:
        """Collect the revisions at which conflicts and met conditions show a write to the key."""
        cdef uint32_t i, by
        cdef int64_t revision
        cdef size_t k
        cdef Op *op
        for i in range(<uint32_t>self.n):
            op = &self.ops[i]
            revision = 0
            if op.outcome == CONFLICT:
                revision = op.mod
            elif self.is_change(op) and op.expect > 0:
                revision = op.expect
            if revision == 0:
                continue
            by = self.change_at(revision)
            if by == NO_OP:
                self.claims.add(op.key, revision, i)
            elif self.ops[by].key != op.key or self.ops[by].kind == DELETE:
                raise Found(f"this key never had revision {revision}", [by, i])
        self.claims.sort()
        seen = {}
        for k in range(self.claims.n):
            i = self.claims.at[k].op
            other = seen.setdefault(self.claims.at[k].rank, i)
            if self.ops[<uint32_t>other].key != self.ops[i].key:
                raise Found("two keys claim the same revision", [other, i])
        return 0

    # ------------------------------------------------------------ real time
    cdef int sweep(self) except -1:
        """Check that revisions never decrease in real-time order, and that changes raise them."""
        cdef Order starts = Order(), ends = Order()
        cdef uint32_t i, j, by = NO_OP, seen_by
        cdef int64_t floor = max(<int64_t>0, self.base)
        cdef size_t k, at = 0, lives = len(self.lives), keys = len(self.keys)
        cdef Op *op
        cdef uint32_t *of_life = <uint32_t *>malloc((lives + 1) * sizeof(uint32_t))
        self.deleted = <int64_t *>malloc((keys + 1) * sizeof(int64_t))
        if of_life == NULL or self.deleted == NULL:
            free(of_life)
            raise MemoryError
        memset(of_life, 0xFF, lives * sizeof(uint32_t))      # NOBODY
        for k in range(keys):
            self.deleted[k] = INT64_MAX
        for i in range(<uint32_t>self.n):
            op = &self.ops[i]
            if op.outcome == REFUSED or op.outcome == UNKNOWN and op.kind == GET:
                continue
            starts.add(0, op.start, i)
            if op.outcome != UNKNOWN:
                ends.add(0, op.end, i)
            elif op.kind == DELETE:
                self.deleted[op.key] = min(self.deleted[op.key], op.start)
        starts.sort()
        ends.sort()
        try:
            for k in range(starts.n):
                i = starts.at[k].op
                op = &self.ops[i]
                while at < ends.n and ends.at[at].rank < op.start:
                    j = ends.at[at].op
                    at += 1
                    if self.ops[j].revision > floor:
                        floor, by = self.ops[j].revision, j
                    seen_by = of_life[self.ops[j].life]
                    if seen_by == NO_OP or self.ops[seen_by].revision < self.ops[j].revision:
                        of_life[self.ops[j].life] = j
                self.judge(i, floor, by, of_life[op.life])
        finally:
            free(of_life)
        return 0

    cdef int judge(self, uint32_t i, int64_t floor, uint32_t by, uint32_t in_life) except -1:
        cdef Op *op = &self.ops[i]
        if op.outcome == UNKNOWN and op.revision == 0:
            op.mod = floor
        elif self.is_change(op):
            if op.revision <= floor:
                raise Found("a write has a revision that was reached before it began", [by, i])
        elif op.outcome == CONFLICT:
            self.judge_conflict(i, floor, by)
        elif op.eventual:
            if in_life != NO_OP and op.revision < self.ops[in_life].revision:
                raise Found("a node went back: it had a later revision before this read began",
                            [in_life, i])
        elif op.revision < floor:
            raise Found("a stale response: a later revision was known before it began", [by, i])
        return 0

    cdef int judge_conflict(self, uint32_t i, int64_t floor, uint32_t by) except -1:
        """Assign the conflict the lowest revision from `floor` on at which its report was true."""
        cdef Op *op = &self.ops[i]
        cdef size_t k
        if op.expect == op.mod or op.expect == ANY and op.mod:
            raise Found("a condition that held was reported as a conflict", [i])
        op.revision = max(floor, op.mod)
        k = self.of_key.after(op.key, op.revision)
        if op.mod:
            if k and self.of_key.at[k - 1].group == op.key and self.of_key.at[k - 1].rank > op.mod:
                raise Found("a stale conflict: its revision had been replaced before it began",
                            [self.of_key.at[k - 1].op, by, i])
            return 0
        if self.deleted[op.key] < op.end:
            return 0
        by = self.of_key.at[k - 1].op if k and self.of_key.at[k - 1].group == op.key else NO_OP
        if by == NO_OP or self.ops[by].kind == DELETE:
            return 0
        while k < self.of_key.n and self.of_key.at[k].group == op.key:
            if self.ops[self.of_key.at[k].op].kind == DELETE:
                op.revision = self.of_key.at[k].rank
                return 0
            k += 1
        raise Found("a conflict reports as missing a key that was there", [by, i])

    # ------------------------------------------------------------ replay
    cdef int order_spare(self) except -1:
        cdef uint32_t i
        cdef Op *op
        for i in range(<uint32_t>self.n):
            op = &self.ops[i]
            if op.outcome == UNKNOWN and op.kind != GET and op.revision == 0:
                self.spare.add(2 * op.key + (op.kind != DELETE), op.mod, i)
        self.spare.sort()
        return 0

    cdef int walk(self) except -1:
        """Replay each key, and raise the earliest contradiction among all keys."""
        cdef Order events = Order()
        cdef uint32_t i
        cdef size_t first = 0, last
        cdef int64_t end, earliest = INT64_MAX
        cdef Op *op
        for i in range(<uint32_t>self.n):
            op = &self.ops[i]
            if self.is_change(op):
                events.add(op.key, 2 * op.revision, i)
            elif op.outcome == MISSING or op.outcome == OK:
                events.add(op.key, 2 * op.revision + 1, i)
        events.sort()
        found = None
        while first < events.n:
            last = first
            while last < events.n and events.at[last].group == events.at[first].group:
                last += 1
            try:
                KeyReplay(self, events.at[first].group).run(&events.at[first], last - first)
            except Found as this:
                end = max([self.ops[<size_t>j].end for j in this.args[1]])
                if end < earliest:
                    earliest, found = end, this
            first = last
        if found is not None:
            raise found
        return 0

    # ------------------------------------------------------------ unacknowledged writes
    cdef int fill(self) except -1:
        """Check that each effect attributed to an unknown write can get its own free revision."""
        cdef int64_t which = unplaced(self.needs, self.needs_last, self.changes)
        if which >= 0:
            raise Found("no revision is left for the effect of an unknown write",
                        [self.needs.at[which].op])
        if self.base >= 0:
            self.fill_gaps()
        return 0

    cdef int fill_gaps(self) except -1:
        """Check that each unclaimed revision has an unknown write that started early enough."""
        cdef Order spare = Order()
        cdef int64_t revision = self.base + 1
        cdef size_t k, used = 0
        cdef uint32_t i, last = 0
        for k in range(self.spare.n):
            spare.add(0, self.spare.at[k].rank, self.spare.at[k].op)
        spare.sort()
        for k in range(self.changes.n):
            used += self.fill_gap(spare, used, revision, self.changes.at[k].rank,
                                  self.changes.at[k].op)
            revision = self.changes.at[k].rank + 1
        for i in range(<uint32_t>self.n):
            if self.ops[i].revision > self.ops[last].revision:
                last = i
        if self.n:
            self.fill_gap(spare, used, revision, self.ops[last].revision + 1, last)
        return 0

    cdef int64_t fill_gap(self, Order spare, size_t used, int64_t revision, int64_t end,
                          uint32_t shown_by) except -1:
        """Use one unknown write for each revision before `end`, which `shown_by` observed."""
        cdef size_t k
        cdef int64_t n
        for n in range(max(<int64_t>0, end - revision)):
            if used + n >= spare.n or spare.at[used + n].rank >= revision + n:
                k = self.changes.after(0, revision + n)
                raise Found(f"revision {revision + n} belongs to no write that may have taken it",
                            [self.changes.at[k - 1].op if k else NO_OP, shown_by])
        return max(<int64_t>0, end - revision)


@cython.final
cdef class KeyReplay:
    """Replays one key from its first revision to its last."""
    cdef Replay all
    cdef uint32_t key
    cdef int64_t mod            # mod_revision of the current value; 0 if missing
    cdef int64_t seen           # the state is known to have held up to this revision
    cdef uint32_t by            # the last operation that changed it, initially NOBODY
    cdef size_t claim           # index of this key's next claim
    cdef size_t used[2]         # unknown deletes and writes that were needed so far

    def __cinit__(self, Replay all not None, uint32_t key):
        self.all = all
        self.key = key
        self.by = NO_OP
        self.claim = all.claims.after(key, 0)

    cdef int run(self, const Place *at, size_t n) except -1:
        cdef size_t k
        cdef const Op *op
        for k in range(n):
            op = &self.all.ops[at[k].op]
            self.claimed(op.revision)
            if at[k].rank & 1:
                self.expect(op.mod if op.kind == GET else 0, op.revision, at[k].op)
                continue
            if op.expect != NO_CONDITION:
                self.expect(op.expect, op.revision - 1, at[k].op)
            elif op.kind == DELETE:
                self.expect(ANY, op.revision - 1, at[k].op)
            self.mod = 0 if op.kind == DELETE else op.revision
            self.seen = op.revision
            self.by = at[k].op
        return self.claimed(INT64_MAX)

    cdef int claimed(self, int64_t revision) except -1:
        """Apply the writes up to `revision` that are known only from conditions."""
        cdef const Place *claim
        while self.claim < self.all.claims.n:
            claim = &self.all.claims.at[self.claim]
            if claim.group != self.key or claim.rank > revision:
                return 0
            self.claim += 1
            if claim.rank != self.mod:
                self.need(True, claim.rank - 1, claim.rank, claim.op)
                self.mod = self.seen = claim.rank
                self.by = NO_OP
        return 0

    cdef int expect(self, int64_t mod, int64_t at, uint32_t op) except -1:
        """Require the key to have `mod` at revision `at`, using an unknown write if necessary."""
        if mod == ANY:
            if self.mod == 0:
                self.need(True, self.seen, at, op)
                self.mod = ANY
                self.by = NO_OP
        elif mod == 0:
            if self.mod != 0:
                self.need(False, self.seen, at, op)
                self.mod = 0
                self.by = NO_OP
        elif mod != self.mod:
            raise Found(f"the key was not at revision {mod} then", self.story(op))
        self.seen = max(self.seen, at)
        return 0

    cdef int need(self, bint writes, int64_t first, int64_t last, uint32_t op) except -1:
        """Require an unknown write or delete at one of the revisions first + 1 .. last."""
        cdef Order spare = self.all.spare
        cdef size_t k = spare.after(2 * self.key + writes, -1) + self.used[writes]
        what = "was not there" if writes else "was still there"
        if last <= first or k >= spare.n or spare.at[k].group != 2 * self.key + writes or (
                spare.at[k].rank >= last):
            raise Found(f"the key {what} at revision {last}", self.story(op))
        self.used[writes] += 1
        self.all.needs.add(0, first, op)
        self.all.needs_last.append(last)
        return 0

    cdef list story(self, uint32_t op):
        return [op] if self.by == NO_OP else [self.by, op]

# The replicated state, and how the committed range becomes it: decode, execute, find who waits.
cimport cython
from libc.stdint cimport uint32_t, uint64_t

from dengine._core.base.interfaces cimport Outcome
from dengine._core.disk.record cimport Record
from dengine._core.store.clock cimport Clock
from dengine._core.store.command cimport Command
from dengine._core.store.history cimport History
from dengine._core.store.idempotency cimport Idempotency
from dengine._core.store.kv cimport KV, Place
from dengine._core.store.leases cimport Leases
from dengine._core.store.machine_log cimport Orders
from dengine._core.store.results cimport Results
from dengine._core.store.sessions cimport Sessions
from dengine._core.store.tokens cimport Tokens
from dengine._core.store.txn cimport Txn
from dengine._core.store.writes cimport Writes

cdef enum:
    JUMP = 1000000000           # revisions left out where acknowledged entries may be lost


cdef enum Uncompacted:
    ALREADY = 1                             # up to this revision or a later one
    TO_COME = 2                             # the store has not reached it


cdef struct Entry:                          # decoded, not applied yet
    const Record *record
    int fault                               # of command_decode: applying it raises
    Command command
    Place place                             # of its key


@cython.final
cdef class Machine:
    # replicated: equal on all nodes that have applied the same entries
    cdef KV kv
    cdef Sessions sessions
    cdef Idempotency idempotency
    cdef Clock clock
    cdef Leases leases
    cdef Orders orders
    cdef Tokens tokens
    cdef uint32_t level                     # of the cluster: see LEVEL in store/command.pxd
    # 1 + the oldest revision at which anybody will still read; 0: there is none
    cdef uint64_t compacted
    cdef uint64_t applied                   # index

    cdef readonly History history           # of this node; off until it is opened
    cdef Writes writes                      # of this process
    cdef bint overdue                       # the last tick left expired leases for the next one
    cdef bint runs                          # orders are taken here, or only read
    cdef Txn txn                            # the one that is applied, or was last

    # One record, index applied + 1; how many changes it was: of a batch many, else 1. Raises
    # InvariantError or FormatError: the node stops.
    cdef int apply(self, const char *record, Results to) except -1
    # The same for those in one piece, `count` of them, until `most` changes are made: while one is
    # applied, what the next ones will read is on its way from memory.
    cdef int apply_all(self, const char *records, uint64_t count, int most, Results to) except -1
    # Asks the memory for what the change of `kv.coming` needs, which arrives while it is written.
    cdef void look_ahead(self) noexcept
    # Acknowledged entries may be lost: so many revisions and ids of leases are never given, because
    # clients may still have them.
    cdef void leave_out(self, uint64_t count) noexcept
    cdef int apply_entry(self, const Entry *e, Results to) except -1
    # `out.number` is 0 before
    cdef int execute(self, const Command *c, const Place *at, Outcome *out) except -1
    cdef int execute_once(self, const Command *c, const Place *at, Outcome *out) except -1
    cdef int execute_more(self, const Command *c, Outcome *out) except -1
    cdef int execute_all(self, const Command *c, Outcome *out) except -1
    # Does the condition of a write hold? False: `out` says what is true instead.
    cdef bint holds(self, const Command *c, Outcome *out) noexcept
    # Returns whether this is the key of a lock, which no write may change.
    cdef bint protects(self, const char *key, uint32_t key_size) noexcept
    cdef bint protects_any(self, const Command *batch) noexcept
    cdef int grant(self, const Command *c, Outcome *out) except -1
    # `out.number`: 0, or why it does nothing.
    cdef int compact(self, const Command *c, Outcome *out) except -1
    cdef int order(self, const Command *c, Outcome *out) except -1
    # All keys of the lease go, at one revision. How many.
    cdef int end_lease(self, uint64_t id) except -1
    cdef int register(self, const Command *c, uint64_t index) except -1
    cdef int reconfigure(self, const char *payload, size_t n) except -1
    # Both return what they did, as `apply` does.
    cdef int tick(self, const char *payload, size_t n, uint64_t index) except -1
    cdef int rise(self, const char *payload, size_t n, uint64_t index) except -1
    cdef int renew(self, const char *payload, size_t n, uint64_t index) except -1
    cdef int expire(self, uint64_t clock_ms, uint64_t horizon_ms) except -1


# One change of a key, where nobody looked for it; False: there was nothing to delete.
cdef bint change_one(object machine, const Command *c) except -1

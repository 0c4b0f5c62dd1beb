# The replicated state. Applying a committed entry decodes it, executes it and resolves its waiter.
cimport cython
from libc.stdint cimport uint32_t, uint64_t

from dengine._core.base.interfaces cimport Outcome
from dengine._core.disk.record cimport Record
from dengine._core.store.clients cimport ClientSessions
from dengine._core.store.clock cimport Clock
from dengine._core.store.command cimport Command
from dengine._core.store.history cimport History
from dengine._core.store.idempotency cimport Idempotency
from dengine._core.store.kv cimport KV, Lookup
from dengine._core.store.leases cimport Leases
from dengine._core.store.machine_log cimport MachineLog
from dengine._core.store.results cimport Results
from dengine._core.store.sessions cimport Sessions
from dengine._core.store.tokens cimport Tokens
from dengine._core.store.txn cimport Txn
from dengine._core.store.writes cimport Writes

cdef enum:
    JUMP = 1000000000           # revisions skipped when acknowledged entries may have been lost


cdef enum CompactRefusal:
    ALREADY_COMPACTED = 1                           # up to this revision or a later one
    FUTURE_REVISION = 2                             # the store has not reached this revision


cdef struct DecodedEntry:                   # not yet applied
    const Record *record
    int error                               # from command_decode; raised when it is applied
    Command command
    Lookup lookup                           # prefetched lookup of its key


@cython.final
cdef class ReplicatedState:
    # replicated: equal on all nodes that have applied the same entries
    cdef KV kv
    cdef Sessions sessions
    cdef Idempotency idempotency
    cdef ClientSessions clients
    cdef Clock clock
    cdef Leases leases
    cdef MachineLog machine_log
    cdef bint is_retry                  # the last command with a key only got its earlier result
    cdef Tokens tokens
    cdef uint32_t cluster_version           # see versions.pxd
    cdef uint64_t switched_at               # index of the entry that raised it, until reported
    # The oldest readable revision + 1, or 0 if nothing has been compacted.
    cdef uint64_t compacted
    cdef uint64_t applied                   # index

    cdef readonly History history           # local to this node; disabled until opened
    cdef Writes writes                      # this process's writes in flight
    cdef bint overdue                       # the last tick left expired leases for the next one
    # Expiry stops at this revision. A tick can make many, and a replay may end at any of them.
    cdef uint64_t last_revision
    cdef bint has_runner                    # this process consumes state machine commands
    cdef Txn txn                            # the current or most recent transaction

    # Apply the record at index `applied` + 1, and return its number of changes (1 for most). Raises
    # InvariantError or FormatError, which stop the node.
    cdef int apply(self, const char *record, Results to) except -1
    # Apply up to `count` contiguous records, stopping after `limit` changes. Prefetches the data of
    # later records while applying earlier ones.
    cdef int apply_all(self, const char *records, uint64_t count, int limit, Results to) except -1
    # Prefetch what the change to `kv.hint_key` needs, while its record is being written.
    cdef void prefetch_hinted(self) noexcept
    # Skip `count` revisions and lease IDs after acknowledged entries may have been lost, because
    # clients may still hold them.
    cdef void skip_revisions(self, uint64_t count) noexcept
    cdef int apply_entry(self, const DecodedEntry *e, Results to) except -1
    # The caller sets `out.number` to 0.
    cdef int execute(self, const Command *c, const Lookup *at, Outcome *out) except -1
    # Return whether there is a result for the command's Idempotency-Key, and copy it to `out`.
    cdef bint cached_result(self, const Command *c, Outcome *out) noexcept
    cdef int execute_once(self, const Command *c, const Lookup *at, Outcome *out) except -1
    cdef int execute_in_session(self, const Command *c, const Lookup *at, Outcome *out) except -1
    cdef int execute_extended(self, const Command *c, Outcome *out) except -1
    cdef int execute_batch(self, const Command *c, Outcome *out) except -1
    # Return whether a write's condition holds. If not, `out` has the key's actual revision.
    cdef bint holds(self, const Command *c, Outcome *out) noexcept
    # Return whether this is a lock key, which no write may change.
    cdef bint is_protected(self, const char *key, uint32_t key_size) noexcept
    cdef bint has_protected_key(self, const Command *batch) noexcept
    cdef int grant(self, const Command *c, Outcome *out) except -1
    # Sets `out.revision` to the fencing token, and `out.number` to 1 unless the key is the first in
    # its lock's queue. The status is CONFLICT if the lease's ID is in use for anything else.
    cdef int lock(self, const Command *c, Outcome *out) except -1
    # Sets `out.number` to 0 or a CompactRefusal.
    cdef int compact(self, const Command *c, Outcome *out) except -1
    cdef int append_machine_command(self, const Command *c, Outcome *out) except -1
    # End a lease, delete its keys at one revision, and return their number.
    cdef int end_lease(self, uint64_t id) except -1
    cdef int register(self, const Command *c, uint64_t index) except -1
    cdef int reconfigure(self, const char *payload, size_t n) except -1
    # `tick` and `renew` return their number of changes, like `apply`.
    cdef int tick(self, const char *payload, size_t n, uint64_t index) except -1
    cdef int apply_switch(self, const char *payload, size_t n, uint64_t index) except -1
    cdef int renew(self, const char *payload, size_t n, uint64_t index) except -1
    cdef int expire(self, uint64_t clock_ms, uint64_t horizon_ms) except -1


# Apply one change without a prefetched lookup. Return False for a delete of a missing key.
cdef bint change_one(object state, const Command *c) except -1

# The scope of a command: the key prefixes of the token that sent it.
#
# A lease's keys can change while a command is on its way to the log. A TXN or REVOKE therefore
# carries its scope, and fails with LEASE_GONE if it names a lease that has a key outside it. The
# scope is u32 + prefix for each prefix. It follows a REVOKE's lease or a TXN's parts, and is
# decoded as the command's `key`.
from libc.stdint cimport uint64_t

from dengine._core.store.command cimport Command
from dengine._core.store.leases cimport Leases

# Return whether all keys of the lease have one of the prefixes. The cost does not depend on the
# number of keys.
cdef bint is_within(Leases leases, uint64_t id, object prefixes) except -1
# Return whether that holds for all leases that a command with a scope names.
cdef bint is_in_scope(Leases leases, const Command *c) except -1
# Return the IDs of the leases that a command names in any branch.
cdef set leases_in(bytes command)
# Return a copy of the command with a scope. Its Idempotency-Key still matches the original.
cdef bytes with_scope(bytes command, tuple prefixes)

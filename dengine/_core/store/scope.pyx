"""Limits the leases that a command may use. See scope.pxd."""
from libc.stdint cimport uint32_t

from dengine._core.base.fields cimport Reader, read_from, take_bytes, take_u32
from dengine._core.base.interfaces cimport MAX_KEY
from dengine._core.store.command cimport IN_SESSION, KEYED, REVOKE, TXN, command_decode
from dengine._core.store.txn_codec cimport (NEST, SET, TIME_BYTES, TTL, Operation, Parts,
                                            take_operation, take_parts)

from struct import pack

from dengine.errors import InvariantError


cdef bint is_within(Leases leases, uint64_t id, object prefixes) except -1:
    cdef bytes prefix, above = b""
    cdef list keys
    while keys := leases.list_keys(id, above, 1):
        for prefix in prefixes:
            if keys[0].startswith(prefix):
                above = prefix.ljust(MAX_KEY, b"\xff")          # skips all keys with this prefix
                break
        else:
            return False
    return True


cdef bint is_in_scope(Leases leases, const Command *c) except -1:
    cdef Reader r
    cdef uint32_t size
    cdef list prefixes = []
    read_from(&r, c.key, c.key_size)
    while r.at != r.end:
        size = take_u32(&r)
        prefixes.append(take_bytes(&r, size)[:size])
    if c.op == REVOKE:
        return is_within(leases, c.lease, prefixes)
    for id in attached(c.changes):
        if not is_within(leases, id, prefixes):
            return False
    return True


cdef set leases_in(bytes command):
    cdef Command c
    if command_decode(command, len(command), &c):
        raise InvariantError("malformed command")
    if c.op == REVOKE:
        return {c.lease}
    return attached(c.changes) if c.op == TXN else set()


cdef bytes with_scope(bytes command, tuple prefixes):
    cdef size_t at = len(command) - (TIME_BYTES if command[0] & ~(KEYED | IN_SESSION) == TXN else 0)
    return b"".join([command[:at], *[pack("<I", len(each)) + each for each in prefixes],
                     command[at:]])


cdef set attached(Reader r):
    """Return the leases of a transaction's puts."""
    cdef Parts parts
    cdef Reader inner
    cdef Operation op
    cdef set found = set()
    take_parts(&r, &parts)
    while take_operation(&parts.then, &op) or take_operation(&parts.otherwise, &op):
        if op.head.kind == NEST:
            read_from(&inner, op.value, op.head.value_size)
            found.update(attached(inner))
        elif op.head.kind == SET and op.head.number and not op.head.flags & TTL:
            found.add(op.head.number)
    return found

"""Authorization: the permissions that each operation needs on its keys, on every port.

The permission for each route is in dengine/_server/route_table.py. Unless tokens are required, a
caller without one has all permissions.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from dengine._core.calls import leases
from dengine._core.http.access import Caller, Permission, prefix_end, quoted
from dengine._model.outcomes import failure
from dengine.errors import Error, LeaseLostError

if TYPE_CHECKING:
    from dengine._core.calls.engine import EngineBase
    from dengine._model.outcomes import PackedOperations

READ, WRITE, WATCH, ADMIN = Permission.READ, Permission.WRITE, Permission.WATCH, Permission.ADMIN
# An operation needs all of its permissions. One that is missing here needs ADMIN.
OPERATIONS = {
    "compare": (READ,), "get": (READ,), "entry": (READ,), "items": (READ,), "keys": (READ,),
    "count": (READ,), "put": (WRITE,), "delete": (WRITE,), "delete_range": (WRITE,),
    "touch": (WRITE,), "add": (WRITE, READ), "watch": (WATCH,), "lock": (WRITE,),
    "query": (READ,), "command": (WRITE,),      # of a state machine
}  # fmt: skip
BOUNDS = ("key", "prefix", "start", "end")


def authorize(
    caller: Caller,
    operation: str,
    key: bytes | None = None,
    prefix: bytes = b"",
    start: bytes = b"",
    end: bytes | None = None,
) -> None:
    """Raise AccessError unless the caller may run the operation on the key, or else on the whole
    range, which defaults to all keys."""
    if caller.permissions & ADMIN:
        return
    for permission in OPERATIONS.get(operation, (ADMIN,)):
        if key is None:
            low, high = max(prefix, start), prefix_end(prefix)
            if end and (high is None or end < high):
                high = end
            if not caller.may_all(permission, low, high):
                last = "the end" if high is None else quoted(high)
                raise forbidden(
                    caller,
                    permission,
                    f"the keys from {quoted(low)} to {last}" if low or high else "all keys",
                )
        elif not caller.may(permission, key):
            raise forbidden(caller, permission, quoted(key))


def authorize_txn(
    caller: Caller,
    compare: PackedOperations | None = None,
    then: PackedOperations | None = None,
    otherwise: PackedOperations | None = None,
) -> None:
    """Authorize every comparison and both branches of a valid transaction, except for leases."""
    if caller.permissions & ADMIN:
        return
    for each in compare or ():
        authorize_step(caller, "compare", each)
    for each in *(then or ()), *(otherwise or ()):
        if isinstance(each, tuple):
            authorize_step(caller, "delete" if each[1] is None else "put", each)
            continue
        ((name, fields),) = each.items()
        if name == "txn":
            authorize_txn(caller, **fields)
        else:
            authorize_step(caller, name, fields)


def authorize_step(
    caller: Caller, operation: str, fields: Mapping[str, Any] | tuple[bytes, object]
) -> None:
    """Authorize one comparison or operation. A pair begins with its key."""
    if isinstance(fields, tuple):
        authorize(caller, operation, fields[0])
        return
    bounds = {
        bound: value.encode() if isinstance(value, str) else bytes(value)
        for bound in BOUNDS
        if (value := fields.get(bound)) is not None
    }
    authorize(caller, operation, **bounds)


# ------------------------------------------------------------------------------------------ leases
# Using a lease needs the permission on all its keys, which other callers can change at any time.
async def restricted(engine: EngineBase, caller: Caller, command: bytes) -> bytes:
    """Return the command to submit for a caller, or raise AccessError; see `Caller.restrict`."""
    if caller.denied_lease(command):
        await engine._pin(consistency="linearizable")
    if id := caller.denied_lease(command):
        raise forbidden_lease(caller, WRITE, id)
    return caller.restrict(command)


async def revoke_lease(
    engine: EngineBase, caller: Caller, id: int, idempotency: bytes | None = None
) -> bool:
    """Revoke a lease, and return whether it existed."""
    command = await restricted(engine, caller, leases.revocation(id, idempotency))
    try:
        return await leases.submit_revocation(engine, command)
    except LeaseLostError:  # it was out of scope when the command was applied
        raise forbidden_lease(caller, WRITE, id) from None
    except Error as error:
        if error.outcome != "NO_MORE_KEYS":
            raise
    return await revoke_lease(engine, caller, id)  # locks must be released, and twice is harmless


async def renew_leases(
    engine: EngineBase, caller: Caller, ids: list[int]
) -> tuple[list[int], list[int]]:
    """Renew leases. Return those that do not exist, and those that the caller may not renew.

    A renewal counts as made at the read that authorizes it. A key that is attached later gains only
    the time until the renewal is committed.
    """
    if caller.may_all(WRITE, b"", None):
        return await leases.renew(engine, ids), []
    await engine._pin(consistency="linearizable")
    gone = leases.ended(engine, ids)
    denied = [id for id in ids if not caller.may_lease(WRITE, id)]
    skipped = {*gone, *denied}
    return gone + await leases.renew(engine, [id for id in ids if id not in skipped]), denied


def forbidden_lease(caller: Caller, permission: int, id: int) -> Error:
    """Return the error for a lease, without naming its keys, which the caller may not see."""
    return forbidden(caller, permission, f"the keys of lease {id}")


def forbidden(caller: Caller, permission: int, what: str = "") -> Error:
    return failure("FORBIDDEN", what=caller.denial_message(permission, what))

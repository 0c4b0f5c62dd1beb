"""Authorization: the permissions that each operation needs on its keys, on every port.

The permission for each route is in dengine/_server/route_table.py. Unless tokens are required, a
caller without one has all permissions.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from dengine._core.http.access import Caller, Permission, prefix_end, quoted
from dengine._model.outcomes import failure
from dengine.errors import Error

if TYPE_CHECKING:
    from dengine._model.outcomes import PackedOperations

READ, WRITE, WATCH, ADMIN = Permission.READ, Permission.WRITE, Permission.WATCH, Permission.ADMIN
# An operation needs all of its permissions. An operation that is not listed needs ADMIN.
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


def forbidden(caller: Caller, permission: int, what: str = "") -> Error:
    return failure("FORBIDDEN", what=caller.denial_message(permission, what))

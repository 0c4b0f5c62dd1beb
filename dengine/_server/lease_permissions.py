"""Authorizes the use of a lease.

That needs the permission on all its keys, which other callers can change at any time.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from dengine._core.calls import leases
from dengine._core.http.access import Caller
from dengine._security.permissions import WRITE, forbidden
from dengine._server import node_api
from dengine.errors import Error, LeaseLostError

if TYPE_CHECKING:
    from dengine._core.calls.engine import LocalEngine


async def restricted(engine: LocalEngine, caller: Caller, command: bytes) -> bytes:
    """Return the command to submit for a caller, or raise AccessError; see `Caller.restrict`."""
    if caller.denied_lease(command):
        await node_api.pin(engine, "linearizable")
    if id := caller.denied_lease(command):
        raise forbidden_lease(caller, WRITE, id)
    return caller.restrict(command)


async def revoke_lease(
    engine: LocalEngine, caller: Caller, id: int, idempotency: bytes | None = None
) -> bool:
    """Revoke a lease, and return whether it existed."""
    command = await restricted(engine, caller, leases.revocation(id, idempotency))
    try:
        return await leases.submit_revocation(engine, command)
    except LeaseLostError:
        # The lease was outside the caller's scope when the command was applied.
        raise forbidden_lease(caller, WRITE, id) from None
    except Error as error:
        if error.outcome != "NO_MORE_KEYS":
            raise
    # The revocation is repeated without its idempotency key, for which the node has no room. Locks
    # must be released even then, and revoking a lease twice is harmless.
    return await revoke_lease(engine, caller, id)


async def renew_leases(
    engine: LocalEngine, caller: Caller, ids: list[int]
) -> tuple[list[int], list[int]]:
    """Renew leases. Return those that do not exist, and those that the caller may not renew.

    A renewal counts as made at the read that authorizes it. A key that is attached later gains only
    the time until the renewal is committed.
    """
    if caller.may_all(WRITE, b"", None):
        return await leases.renew(engine, ids), []
    await node_api.pin(engine, "linearizable")
    gone = leases.ended(engine, ids)
    denied = [id for id in ids if not caller.may_lease(WRITE, id)]
    skipped = {*gone, *denied}
    return gone + await leases.renew(engine, [id for id in ids if id not in skipped]), denied


def forbidden_lease(caller: Caller, permission: int, id: int) -> Error:
    """Return the error for a lease, without naming its keys, which the caller may not see."""
    return forbidden(caller, permission, f"the keys of lease {id}")

"""The requests that a renewer makes in the background, for the leases of one backend.

The coroutines suspend only for an async backend; see blocking.py.
"""

from __future__ import annotations

from dengine._api.blocking import resolve
from dengine._api.leases.state import SIDE_TIMEOUT_S, L, Renewals, log
from dengine.errors import ClosedError


async def send_renewal(
    renewals: Renewals[L], due: dict[int, L], sent: float, seconds: float
) -> None:
    """Renew the leases within `seconds`."""
    backend = next(iter(due.values()))._backend
    try:
        gone = await resolve(backend._renew(due.keys(), seconds))
        renewals.confirm(due, gone, sent)
    except ClosedError as error:
        for lease in due.values():
            lease._lose(str(error))
        renewals.failed()
    except Exception as error:  # the next attempt may succeed
        log.warning("failed to renew %d leases: %s", len(due), error)
        renewals.failed()
    renewals.end(due, sent)


async def retry_release(renewals: Renewals[L]) -> None:
    """Revoke one of the leases whose release has failed."""
    if (found := renewals.next_release()) is None:
        renewals.failed()
        return
    id, lease = found
    try:
        await resolve(lease._backend._revoke(id, SIDE_TIMEOUT_S))
    except Exception as error:
        renewals.released(id, error)
    else:
        renewals.released(id, None)

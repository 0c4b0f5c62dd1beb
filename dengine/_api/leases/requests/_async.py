"""The requests of leases and renewers, and the source of _sync.py.

Run `make generate` after a change. Whatever depends on threads or tasks is in the subclasses, in
threads.py and tasks.py.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Generic, TypeVar

from dengine._api.backend._async import AsyncBackend
from dengine._api.leases.state import (
    ENDED,
    SIDE_TIMEOUT_S,
    BaseLease,
    Renewals,
    log,
    now,
)
from dengine.errors import ClosedError

AsyncGrant = Callable[[float, float | None], Awaitable[int]]  # has the signature of `_grant`
L = TypeVar("L", bound="AsyncLeaseRequests")


class AsyncLeaseRequests(BaseLease):
    """The requests that the holder of a lease makes."""

    if TYPE_CHECKING:  # see `public`
        _backend: AsyncBackend

    async def keys(self) -> list[bytes]:
        """Return the keys that are attached to the lease."""
        return await self._backend._keys_of(self.id, self._timeout)

    async def revoke(self) -> None:
        """End the lease now and delete its keys."""
        id = self.id
        await self._stop_renewing()
        await self._backend._revoke(id, self._timeout)
        self._lose(ENDED)

    async def _create(self, grant: AsyncGrant) -> None:
        sent = now()
        self._begin(await grant(self.ttl, self._timeout), sent)
        self._start_renewing()

    @abstractmethod
    def _start_renewing(self) -> None: ...

    @abstractmethod
    async def _stop_renewing(self) -> None: ...


class AsyncRenewerRequests(Generic[L]):
    """The requests that are made in the background, for the leases of one backend."""

    renewals: Renewals[L]

    async def _send_renewal(self, due: dict[int, L], sent: float, seconds: float) -> None:
        """Renew the leases within `seconds`."""
        backend = next(iter(due.values()))._backend
        try:
            gone = await backend._renew(due.keys(), seconds)
            self.renewals.confirm(due, gone, sent)
        except ClosedError as error:
            for lease in due.values():
                lease._lose(str(error))
            self.renewals.failed()
        except Exception as error:  # the next attempt may succeed
            log.warning("failed to renew %d leases: %s", len(due), error)
            self.renewals.failed()
        self.renewals.end(due, sent)

    async def _retry_release(self) -> None:
        """Revoke one of the leases whose release has failed."""
        if (found := self.renewals.next_release()) is None:
            self.renewals.failed()
            return
        id, lease = found
        try:
            await lease._backend._revoke(id, SIDE_TIMEOUT_S)
        except Exception as error:
            self.renewals.released(id, error)
        else:
            self.renewals.released(id, None)

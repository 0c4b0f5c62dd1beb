"""The base class of AsyncDatabase. That of its generated twin, Database, is in base.py."""

from dengine._api.leases.tasks import AsyncLeaseBackend


class AsyncDatabaseBase(AsyncLeaseBackend):
    """It has no dict operations, since an operator cannot be awaited."""

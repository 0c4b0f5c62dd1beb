"""An AsyncClient that counts the requests in which it has combined several calls."""

import asyncio
from contextlib import asynccontextmanager

from dengine import AsyncClient
from dengine.client import _groups

KEYS = [b"app/%d\xff" % i for i in range(40)]
FIRST_GROUPED = _groups.MIN_CALLS - 1  # of concurrent gets; the earlier ones find the client idle


class Recording(AsyncClient):
    __module__ = "dengine.client"  # like dengine's own subclasses, it overrides private methods

    def __init__(self, *args, **options):
        super().__init__(*args, timeout=20, **options)
        self.paths = []

    def _steps(self, request, timeout, results):
        self.paths.append(request.path)
        return super()._steps(request, timeout, results)

    def _attempt(self, request):
        self.paths.append(request.path)
        return super()._attempt(request)

    def groups(self):
        """Return how many groups were sent since the last call."""
        paths, self.paths = self.paths, []
        return sum(path.startswith(("/txn", "/puts")) for path in paths)

    def start(self, keys=KEYS, **options):
        return [asyncio.create_task(self.get(key, **options)) for key in keys]

    def read(self, keys=KEYS, **options):
        return asyncio.gather(*self.start(keys, **options), return_exceptions=True)


@asynccontextmanager
async def busy_client(*ports, **options):
    """Yield a client that has read enough to know the node's settings and the values' sizes."""
    async with Recording([f"127.0.0.1:{port}" for port in ports], **options) as client:
        await client.update({key: key for key in KEYS})
        for _ in range(2):
            assert await client.read() == KEYS
        client.groups()
        yield client

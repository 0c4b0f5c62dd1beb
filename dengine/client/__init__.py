"""HTTP clients for a cluster. They never load the engine, and Client does not load asyncio.

_threads.py, _tasks.py  Client and AsyncClient; _base.py has what they share
_coroutines.py          generated: the methods of AsyncClient that an Engine starts at once
_backend/               their primitives, each as one or more requests
_commands/              builds each request and decodes its result
_retry.py               sends each request, with retries and failover
_leader.py              moves a client to the leader
_response.py            maps error responses to exceptions
_endpoint.py            URLs, DNS and connection pools
_connection.py          non-blocking HTTP; _tls.py and _auth.py add TLS and credentials
_network.py             the clock, the resolver and the sockets
_async_wait.py          how a task waits for sockets
_poller.py              waits for a task whose event loop cannot, as on Windows
"""

from typing import TYPE_CHECKING

from dengine import _later as later
from dengine.client._threads import Client

if TYPE_CHECKING:
    from dengine.client import _commands, _tasks, _tls, _urls  # noqa: F401

later.import_on_use(globals())

__all__ = ["Client"]

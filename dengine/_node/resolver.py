"""Resolves host names, and connects to the first address that responds (Happy Eyeballs).

Each name is resolved in its own thread, one lookup at a time. An unresponsive DNS server therefore
delays neither other names nor shutdown, as it would in the event loop's small thread pool.
"""

from __future__ import annotations

import asyncio
import os
import re
import socket
import threading
import traceback

from aiohappyeyeballs import start_connection

from dengine._system.threads import start_thread

NEXT_S = 0.25  # delay before also trying the next address (RFC 8305)

_lookups: dict[tuple[asyncio.AbstractEventLoop, str], asyncio.Future[list[str]]] = {}


async def connect(host: str, port: int) -> socket.socket:
    """Return a socket connected to the first address of `host` that accepts.

    Raises OSError, or UnicodeError for an invalid host name.
    """
    found = [
        socket.getaddrinfo(address, port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)[0]
        for address in await addresses_of(host)
    ]
    try:
        connection = await start_connection(found, happy_eyeballs_delay=NEXT_S)
    except OSError as error:
        # The frames form a reference cycle, which would keep a closed node's data in memory.
        traceback.clear_frames(error.__traceback__)
        raise
    # The library drops a cancellation that arrives while it ends the attempts that lost.
    if (task := asyncio.current_task()) and task.cancelling():
        connection.close()
        raise asyncio.CancelledError
    return connection


async def addresses_of(host: str) -> list[str]:
    """Return the addresses of `host` in resolver order.

    Raises OSError, or UnicodeError for an invalid host name.
    """
    try:
        socket.getaddrinfo(host, None, flags=socket.AI_NUMERICHOST)
    except socket.gaierror:
        loop = asyncio.get_running_loop()
        if (loop, host) not in _lookups:
            thread = threading.Thread(
                target=_resolve, args=(loop, host), name="dengine-name", daemon=True
            )
            try:
                start_thread(thread)
            except RuntimeError as error:  # out of threads
                raise OSError(f"cannot resolve {host}: {error}") from None
            _lookups[loop, host] = loop.create_future()
        return list(await asyncio.shield(_lookups[loop, host]))
    return [host]


def _resolve(loop: asyncio.AbstractEventLoop, host: str) -> None:
    addresses: list[str] = []
    failed = None
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
        addresses = list(dict.fromkeys(str(address) for *_, (address, *_) in found))
    except OSError as error:
        failed = error
    try:
        loop.call_soon_threadsafe(_deliver, (loop, host), addresses, failed)
    except RuntimeError:  # the loop is closed
        del _lookups[loop, host]


def _deliver(
    key: tuple[asyncio.AbstractEventLoop, str], addresses: list[str], failed: OSError | None
) -> None:
    future = _lookups.pop(key)
    if failed is None:
        future.set_result(addresses)
    else:
        future.set_exception(failed)
        future.exception()  # mark it as retrieved, in case all callers were cancelled


def reason(error: BaseException) -> str:
    """Return a short, readable reason for a connection failure."""
    if isinstance(error, TimeoutError) and not error.errno:
        return "timed out"
    if isinstance(error, socket.gaierror):
        return f"host name not known ({error.strerror})"
    if isinstance(error, UnicodeError):
        return "invalid host name"
    if isinstance(error, OSError) and error.errno is not None and error.errno > 0:
        return os.strerror(error.errno)
    numbers = dict.fromkeys(re.findall(r"\[Errno (\d+)\]", str(error)))  # of several addresses
    return ", ".join(os.strerror(int(n)) for n in numbers) or str(error) or type(error).__name__

"""Resolves host names, and connects to the first address that responds (Happy Eyeballs).

Each name is resolved in its own thread, one lookup at a time. An unresponsive DNS server therefore
delays neither other names nor shutdown, as it would in the event loop's small thread pool.
"""

from __future__ import annotations

import asyncio
import os
import socket
import threading

from dengine._system.threads import start_thread

NEXT_S = 0.25  # delay before also trying the next address (RFC 8305)

_lookups: dict[tuple[asyncio.AbstractEventLoop, str], asyncio.Future[list[str]]] = {}


async def connect(host: str, port: int) -> socket.socket:
    """Return a socket connected to the first address of `host` that accepts.

    Raises OSError, or UnicodeError for an invalid host name.
    """
    remaining = await addresses_of(host)
    attempts: set[asyncio.Task[socket.socket]] = set()
    ended: set[asyncio.Task[socket.socket]] = set()
    errors: list[BaseException] = []
    try:
        while remaining or attempts:
            if remaining:
                attempts.add(asyncio.create_task(_connect(remaining.pop(0), port)))
            ended, attempts = await asyncio.wait(
                attempts, timeout=NEXT_S if remaining else None, return_when=asyncio.FIRST_COMPLETED
            )
            good = [task for task in ended if not task.exception()]
            attempts |= set(good[1:])
            if good:
                return good[0].result()
            errors += filter(None, [task.exception() for task in ended])
        # Prefer "connection refused" (the node is down) to an error about ::1 without IPv6.
        raise next((e for e in errors if isinstance(e, ConnectionRefusedError)), errors[-1])
    finally:
        errors.clear()  # these two would form a cycle with the exception's traceback
        ended.clear()
        for task in attempts:
            task.cancel()
            task.add_done_callback(_close)


async def _connect(address: str, port: int) -> socket.socket:
    family, kind, protocol, _, where = socket.getaddrinfo(
        address, port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST
    )[0]
    connection = socket.socket(family, kind, protocol)
    try:
        connection.setblocking(False)
        await asyncio.get_running_loop().sock_connect(connection, where)
    except BaseException:
        connection.close()
        raise
    return connection


def _close(task: asyncio.Task[socket.socket]) -> None:
    """Close a connection that lost the race."""
    if not task.cancelled() and not task.exception():
        task.result().close()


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
    return str(error) or type(error).__name__

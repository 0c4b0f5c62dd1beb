"""The addresses behind the name of a node, and a connection to whichever of them answers.

A thread of its own asks for each name, once at a time. So a DNS server that is silent holds up no
other name and no stop, as it would in the few threads that a loop has for all its lookups.
"""
from __future__ import annotations

import asyncio
import os
import socket
import threading

NEXT_S = 0.25  # until the next address of a name is tried too (RFC 8305)

_asked: dict[tuple[asyncio.AbstractEventLoop, str], asyncio.Future[list[str]]] = {}


async def connect(host: str, port: int) -> socket.socket:
    """A connection to the first address of this name that takes one. Raises OSError, and
    UnicodeError for what is no name."""
    left = await addresses_of(host)
    under_way: set[asyncio.Task[socket.socket]] = set()
    errors: list[BaseException] = []
    try:
        while left or under_way:
            if left:
                under_way.add(asyncio.create_task(_connect(left.pop(0), port)))
            ended, under_way = await asyncio.wait(
                under_way, timeout=NEXT_S if left else None, return_when=asyncio.FIRST_COMPLETED)
            good = [task for task in ended if not task.exception()]
            under_way |= set(good[1:])
            if good:
                return good[0].result()
            errors += [error for task in ended if (error := task.exception())]
    finally:
        for task in under_way:
            task.cancel()
            task.add_done_callback(_close)
    # what a node of this kind that is down answers, not what a machine without IPv6 says of ::1
    raise next((e for e in errors if isinstance(e, ConnectionRefusedError)), errors[-1])


async def _connect(number: str, port: int) -> socket.socket:
    family, kind, protocol, _, where = socket.getaddrinfo(
        number, port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)[0]
    connection = socket.socket(family, kind, protocol)
    try:
        connection.setblocking(False)
        await asyncio.get_running_loop().sock_connect(connection, where)
    except BaseException:
        connection.close()
        raise
    return connection


def _close(task: asyncio.Task[socket.socket]) -> None:
    """One that came second."""
    if not task.cancelled() and not task.exception():
        task.result().close()


async def addresses_of(host: str) -> list[str]:
    """In the order in which the resolver names them. Raises OSError, and UnicodeError for what is
    no name."""
    try:
        socket.getaddrinfo(host, None, flags=socket.AI_NUMERICHOST)
    except socket.gaierror:
        loop = asyncio.get_running_loop()
        if (loop, host) not in _asked:
            thread = threading.Thread(target=_ask, args=(loop, host), name="dengine-name",
                                      daemon=True)
            try:
                thread.start()
            except RuntimeError as error:  # there are too many
                raise OSError(f"{host} is not looked up: {error}") from None
            _asked[loop, host] = loop.create_future()
        return list(await asyncio.shield(_asked[loop, host]))
    return [host]


def _ask(loop: asyncio.AbstractEventLoop, host: str) -> None:
    numbers: list[str] = []
    failed = None
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
        numbers = list(dict.fromkeys(str(a[4][0]) for a in found))
    except OSError as error:
        failed = error
    try:
        loop.call_soon_threadsafe(_tell, (loop, host), numbers, failed)
    except RuntimeError:  # it was closed
        del _asked[loop, host]


def _tell(key: tuple[asyncio.AbstractEventLoop, str], numbers: list[str],
          failed: OSError | None) -> None:
    answer = _asked.pop(key)
    if failed is None:
        answer.set_result(numbers)
    else:
        answer.set_exception(failed)
        answer.exception()  # perhaps nobody waits any more


def reason(error: BaseException) -> str:
    """Why a node was not reached, in words that name no call."""
    if isinstance(error, TimeoutError) and not error.errno:
        return "no answer in time"
    if isinstance(error, socket.gaierror):
        return f"the name is not known here ({error.strerror})"
    if isinstance(error, UnicodeError):
        return "this is no name of a host"
    if isinstance(error, OSError) and error.errno is not None and error.errno > 0:
        return os.strerror(error.errno)
    return str(error) or type(error).__name__

"""Calls that time out or are cancelled in an outage leave nothing behind, and print nothing."""

import asyncio
import socket
import threading
from pathlib import Path
from typing import Any

import pytest

import dengine
from dengine import errors
from tests.leaks import calls
from tests.leaks.census import alone
from tests.leaks.repeat import Caller, check, repeat
from tests.support.any_class import is_async, rows_of, using
from tests.support.cluster import Cluster
from tests.support.engines import until

BRIEF_S = 0.002
LINEARIZABLE = {"raft.read_consistency.default_policy": "LinearizableRead"}


async def cancel_range(db: Any, i: int) -> None:
    task = asyncio.ensure_future(anext(db.items("rows/", timeout=BRIEF_S)))
    await asyncio.sleep(0)
    task.cancel()
    await asyncio.wait([task])
    await db.get("key", timeout=BRIEF_S)  # the range has failed by then


async def leave_range_unused(db: Any, i: int) -> None:
    db.items("rows/", timeout=BRIEF_S)
    await db.get("key", timeout=BRIEF_S)


TIMING_OUT = {
    "get": lambda db, i: db.get("key", timeout=BRIEF_S),
    "get_many": lambda db, i: db.get_many(["key"], timeout=BRIEF_S),
    "put": lambda db, i: db.put("key", calls.VALUE, timeout=BRIEF_S),
    "txn": lambda db, i: db.txn([], [calls.PUT], timeout=BRIEF_S),
    "count": lambda db, i: db.count("rows/", timeout=BRIEF_S),
    "scan": lambda db, i: db.scan("rows/", timeout=BRIEF_S),
    "range": lambda db, i: rows_of(db.items("rows/", timeout=BRIEF_S)),
}
ABANDONED = {"cancelled range": cancel_range, "unused range": leave_range_unused}


async def time_out(db: Any) -> None:
    table = TIMING_OUT | (ABANDONED if is_async(db) else {})

    async def all_at_once(db: Any, i: int) -> None:
        await asyncio.gather(*[repeat(f, errors.UnavailableError, db, 1) for f in table.values()])

    await check({"calls that time out": (all_at_once, ())}, db, caller=Caller())


def lose_quorum(kind: str, root: str) -> None:
    async def main() -> None:
        cluster = Cluster(Path(root), 2, settings=LINEARIZABLE)
        options: Any = {"shared": True} if kind == "SharedEngine" else {}
        mine = dengine.Engine.open(cluster.nodes[1].config, **options)
        other = dengine.Engine.open(cluster.nodes[2].config)
        try:
            await asyncio.gather(mine.start(), other.start())
            await mine.put("key", "value", timeout=60)
            await other.close()
            await until("no node leads", lambda: not mine.is_leader)
            await time_out(mine)
        finally:
            await asyncio.gather(mine.close(), other.close())

    asyncio.run(main())


@pytest.mark.parametrize("kind", ["Engine", "SharedEngine"])
@pytest.mark.long
def test_an_engine_without_a_quorum_leaves_nothing(kind: str, tmp_path: Path) -> None:
    alone(lose_quorum, kind, tmp_path)


def reach_no_node(kind: str, url: str) -> None:
    async def main() -> None:
        async with using(calls.OPEN[kind](url)) as db:
            await time_out(db)

    asyncio.run(main())


@pytest.mark.long
@pytest.mark.parametrize("kind", ["Client", "AsyncClient"])
def test_a_client_without_a_node_leaves_nothing(kind: str, closed: str) -> None:
    alone(reach_no_node, kind, closed)


def lose_connections() -> None:
    def answer_once() -> None:
        while True:
            connection, _ = listener.accept()
            with connection:
                connection.recv(4096)
                connection.sendall(
                    b'HTTP/1.1 200 OK\r\nContent-Length: 1\r\nETag: "1"\r\n'
                    b"Dengine-Revision: 1\r\n\r\nv"
                )
                connection.recv(4096)

    async def main() -> None:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        with dengine.Client(url, 60) as db:
            await check({"get": (lambda db, i: db.get("key"), ())}, db, caller=Caller())

    listener = socket.create_server(("127.0.0.1", 0))
    threading.Thread(target=answer_once, daemon=True).start()
    asyncio.run(main())


@pytest.mark.long
def test_a_lost_connection_leaves_nothing() -> None:
    alone(lose_connections)

"""A closed object frees its data, threads and descriptors without the cycle collector."""

import asyncio
import contextlib
import gc
import os
import socket
from pathlib import Path
from typing import Any

import pytest
import uvloop

from dengine import Engine, errors
from dengine._security.ca import CertSpec, write_certificates
from tests.leaks import calls, census
from tests.leaks.calls import OPEN
from tests.leaks.census import Probe, alone
from tests.leaks.repeat import Caller, check
from tests.support.any_class import done, using
from tests.support.cluster import Cluster, free_ports, request
from tests.support.engines import three, until

DATA = {"KV", "MachineLog", "Probe"}


async def use(db: Any, has_machine: bool = True) -> None:
    for call in calls.watch, calls.mirror, calls.lock:
        await call(db, 0)
    if has_machine:
        await done(db.machine("probe", Probe).note("text"))
        with contextlib.suppress(errors.Error):
            await done(db.machine("probe", Probe).refuse("text"))


async def one_engine(root: Path, **options: Any) -> None:
    async with Engine.open(root, **options) as engine:
        await use(engine, "machines" in options)
        if port := options.get("health_port"):
            for path in "/", "/metrics", "/health", "/unknown":
                assert (await asyncio.to_thread(request, port, "GET", path)).status


async def three_engines(root: Path) -> None:
    async with three(root, machines=lambda: {"probe": Probe()}) as engines:
        for engine in engines:
            await use(engine)


async def three_secure_engines(root: Path) -> None:
    write_certificates(root / "certs", [CertSpec(f"n{i}", ("127.0.0.1",)) for i in (1, 2, 3)], 30)
    cluster = Cluster(root)
    cluster.encrypt(root / "certs", access__required=True)
    engines = [Engine.open(each.config, health_port=each.health) for each in cluster.nodes.values()]
    try:
        await asyncio.gather(*[each.start() for each in engines])
        for engine in engines:
            await use(engine, has_machine=False)
    finally:
        await asyncio.gather(*[each.close() for each in engines])


async def close_during_handshake(root: Path) -> None:
    """The peer accepts the connection, and never responds to its TLS handshake."""
    write_certificates(root / "certs", [CertSpec(f"n{i}", ("127.0.0.1",)) for i in (1, 2, 3)], 30)
    cluster = Cluster(root)
    cluster.encrypt(root / "certs")
    first, second, _ = cluster.nodes.values()
    with socket.create_server(("127.0.0.1", second.raft)) as silent:
        async with Engine.open(first.config):
            connection, _ = await asyncio.to_thread(silent.accept)
            await asyncio.to_thread(connection.recv, 1)
        connection.close()


async def cancel_each_turn_of_a_dial(root: Path) -> None:
    """uvloop leaves a cycle if a TLS connection is cancelled in the turn that begins it."""
    write_certificates(root / "certs", [CertSpec(f"n{i}", ("127.0.0.1",)) for i in (1, 2, 3)], 30)
    cluster = Cluster(root)
    cluster.encrypt(root / "certs")
    first, second, _ = cluster.nodes.values()

    async def main() -> None:
        async with Engine.open(first.config, loop="current") as engine:
            for turns in range(20):
                dial = asyncio.create_task(engine._node.connections._dial(2, bulk=False))
                for _ in range(turns):
                    await asyncio.sleep(0)
                dial.cancel()
                await asyncio.wait([dial])

    with socket.create_server(("127.0.0.1", second.raft)):
        await asyncio.to_thread(uvloop.run, main())


async def cancel_start(root: Path) -> None:
    for turns in range(10):
        await calls.cancelled(lambda *_: one_engine(root))(None, turns)


async def forget_and_reopen(root: Path) -> None:
    """Each engine waits for the lock until the previous one has closed by itself."""
    for _ in range(5):
        await (await Engine.open(root).__aenter__()).put("key", "value")


LIVES = {
    "plain": one_engine,
    "current loop": lambda root: one_engine(root, loop="current"),
    "machines": lambda root: one_engine(root, machines={"probe": Probe()}),
    "health port": lambda root: one_engine(root, health_port=free_ports(1)[0]),
    "cluster": three_engines,
    "cancelled": cancel_start,
    "forgotten": forget_and_reopen,
    "dialling": close_during_handshake,
    "cancelled dial": cancel_each_turn_of_a_dial,
    "TLS and tokens": three_secure_engines,
}


def outlive_engines(life: str, root: str) -> None:
    async def main() -> None:
        census.forget()
        await LIVES[life](Path(root))
        with contextlib.suppress(AssertionError):  # its threads and callbacks may still be ending
            await until("the data is freed", lambda: not DATA & census.holdings().keys())
        if kept := DATA & census.holdings().keys():
            print(f"{kept} is not freed", *census.garbage(), sep="\n")

    asyncio.run(main())


@pytest.mark.parametrize(
    "life",
    [pytest.param(life, marks=() if life == "machines" else pytest.mark.long) for life in LIVES],
)
def test_a_closed_engine_frees_its_data(life: str, tmp_path: Path) -> None:
    alone(outlive_engines, life, tmp_path)


def open_and_close(kind: str, where: str) -> None:
    async def live(_: object, i: int) -> None:
        async with using(OPEN[kind](where)) as db:
            await calls.lock(db, i)
            await done(db.machine("probe", Probe).note("text"))

    async def main() -> None:
        if kind in ("Store", "Engine"):
            await check({"open and close": (live, ())}, None, caller=Caller())
            return
        async with using(OPEN[kind](where)) as other:
            node = other.machine("probe", Probe)
            await check({"open and close": (live, ())}, None, caller=Caller(), node=node)

    asyncio.run(main())


@pytest.mark.long
@pytest.mark.parametrize("kind", OPEN)
def test_opening_and_closing_leaves_nothing(kind: str, where: str) -> None:
    alone(open_and_close, kind, where)


def keep_until_exit(root: str) -> None:
    async def main() -> None:
        async with Engine.open(root, machines={"probe": Probe()}) as engine:
            vars(os)["engine"] = engine  # it is dropped while Python clears the modules

    asyncio.run(main())
    gc.freeze()


@pytest.mark.long
def test_a_closed_engine_is_dropped_quietly_at_exit(tmp_path: Path) -> None:
    alone(keep_until_exit, tmp_path)

"""A garbage collection lets finalizers and other threads run, on Python 3.11 in compiled code."""

import asyncio

import pytest

import dengine
from dengine._api.leases.state import BaseLease, Renewals
from dengine._core.calls import leases
from dengine._core.calls.machines import build_command, get_machine_log, propose_sync
from tests.campaigns.threads.points import collection_points
from tests.campaigns.threads.tally import Tally
from tests.machines.programs import as_if_killed
from tests.support.engines import run
from tests.support.processes import child, finish


@pytest.fixture
def db(tmp_path):
    """Tests change its log behind the runner's back, so that must not run when it closes."""
    machines = {"tally": Tally()}
    with (
        as_if_killed(),
        dengine.open(tmp_path / "data", strategy="MemFirst", machines=machines) as db,
    ):
        yield db


def with_debug_allocator(monkeypatch, function, *arguments):
    """Run a function of this module in a process that overwrites the memory that it frees."""
    monkeypatch.setenv("PYTHONMALLOC", "debug")
    code = f"import sys, {__name__} as tests; tests.{function.__name__}(*sys.argv[1:])"
    assert finish(child(code, *arguments)) == (0, "", "")


def read_commands_while_they_grow(directory):
    with (
        as_if_killed(),
        dengine.open(directory, strategy="MemFirst", machines={"tally": Tally()}) as db,
    ):
        log, command = get_machine_log(db._driver), build_command(b"tally.add/1", b"\x90")

        def append():
            for _ in range(len(log.replay()) + 50):  # enough to move the list
                propose_sync(db, command)

        append()
        for read in (lambda: log.take(5), log.replay):
            for point in collection_points():
                with point(append):
                    found = read()
                assert {each[:12] for each in found} == {command[:12]}


@pytest.mark.long
def test_commands_are_read_while_they_grow(tmp_path, monkeypatch):
    with_debug_allocator(monkeypatch, read_commands_while_they_grow, tmp_path)


def test_checkpoint_replaces_commands_at_once(db):
    """A snapshot that saw the new state with the old commands would run them twice."""
    log = get_machine_log(db._driver)

    def look():
        seen.append(log.replay())

    for point in collection_points():
        commands, seen = [build_command(b"tally.add/1", b"\x90") for _ in range(2)], []
        propose_sync(db, commands[0])
        number = log.count
        propose_sync(db, commands[1])
        log.take(100)
        with point(look):
            log.checkpoint(number, b"state")
        assert all(each[-1] == log.replay()[-1] for each in seen)


@pytest.mark.parametrize("keys", [{"key": "a"}, {"prefix": "a"}])
def test_watches_begin_and_end_while_others_do(db, keys):
    def end_one_and_begin_another():
        others.pop().close()
        others.append(db.watch(**keys, timeout=0))

    for point in collection_points():
        others = [db.watch(**keys, previous=True)]
        with point(end_one_and_begin_another):
            db.watch(**keys).close()
            own = db.watch(**keys, timeout=0)
        revision = db.put("a", "1")
        for watch in (own, *others):
            assert next(watch).revision == revision
            watch.close()
        assert db._driver.core.watchers.count_native() == 0


def test_keys_of_a_lease_are_listed_while_it_is_renewed(db):
    def renew_and_reuse_its_memory():
        leases.renew_sync(db, [id])
        db[b"%04d" % point.number] = b"xxxx"

    with db.lease(600) as lease:
        db.put("mine", "1", lease=(id := lease.id))
        for point in collection_points():
            with point(renew_and_reuse_its_memory):
                keys = lease.keys()
            assert keys == [b"mine"]


def test_renewer_looks_at_its_leases_while_others_are_added():
    renewals = Renewals()

    def add():
        renewals.add(100 + point.number, BaseLease(60))
        renewals._unreleased[100 + point.number] = BaseLease(60)

    for call in (renewals.due, renewals.next_release, renewals.failed):
        for point in collection_points():
            renewals._held = {id: BaseLease(60) for id in range(1, 4)}
            renewals._unreleased = dict(renewals._held)
            with point(add):
                call()


def test_finalizer_calls_an_engine_during_the_first_call_of_a_loop(tmp_path):
    async def attempt(engine, point):
        calls = []
        with point(lambda: calls.append(engine.delete("temporary")), here=True):
            calls.append(engine.put("key", "value"))
        await asyncio.gather(*calls)

    async def main():
        async with dengine.Engine.open(tmp_path / "data", strategy="MemFirst") as engine:
            for point in collection_points():
                await asyncio.to_thread(run, attempt(engine, point))

    asyncio.run(main())


def read_keys_while_their_list_is_cleared(directory):
    with dengine.open(directory, shared=True, strategy="MemFirst") as db:
        for point in collection_points():
            keys = [b"key%d" % i for i in range(20)]
            with point(keys.clear):
                found = db.get_many(keys)
            assert found in ([], [None] * 20)


@pytest.mark.long
def test_list_of_keys_changes_during_get_many(tmp_path, monkeypatch):
    with_debug_allocator(monkeypatch, read_keys_while_their_list_is_cleared, tmp_path)

"""A write is applied once, however often its node is restarted before the response arrives."""

import asyncio

import pytest
from msgspec import msgpack

import dengine
from dengine.errors import OutcomeUnknownError
from tests.cli.invoke import dengine as cli
from tests.shared.ledger import Ledger
from tests.shared.processes import engine_on, kill, lose_response, node_pid
from tests.shared.wire import Wire, add, read_in_txn
from tests.support.engines import run

MAX_SESSIONS, MAX_KEPT_BYTES = 16_384, 8 << 20
MIB = 1 << 20


def retried(path, write, meanwhile=lambda store: None, **options):
    """Return the result of a write whose response is lost with its node, and the final content."""

    async def main():
        async with engine_on(path, **options) as engine:
            with dengine.open(path, shared=True) as store:
                store["n"] = "10"
                pending = write(engine)
                lose_response(engine)
                meanwhile(store)
                kill(node_pid(path))
                [result] = await asyncio.gather(pending, return_exceptions=True)
                return result, dict(store)

    return run(main())


def test_retry_is_not_applied_again(path):
    assert retried(path, lambda engine: engine.add("n")) == (11, {b"n": b"11"})


@pytest.mark.long
def test_retry_does_not_undo_a_later_write(path):
    assert retried(
        path, lambda engine: engine.put("n", "a", if_revision=1), lambda store: store.put("n", "b")
    ) == (2, {b"n": b"b"})


@pytest.mark.long
def test_sessions_survive_in_a_snapshot(path):
    assert retried(path, lambda engine: engine.add("n"), lambda store: store.snapshot()) == (
        11,
        {b"n": b"11"},
    )


@pytest.mark.parametrize("snapshot", [False, True])
@pytest.mark.long
def test_retry_gets_the_results_of_its_transaction(path, snapshot):
    def meanwhile(store):
        store["n"] = "20"
        if snapshot:
            store.snapshot()

    steps = [{"get": {"key": "n"}}, {"add": {"key": "n", "n": 5}}, {"items": {"prefix": "n"}}]
    outcome, content = retried(path, lambda engine: engine.txn(then=steps), meanwhile)
    assert outcome == (True, 2, [b"10", 15, [(b"n", b"15")]])
    assert content == {b"n": b"20"}


@pytest.mark.long
def test_retry_of_an_expired_session_is_unknown(path):
    def meanwhile(store):
        with Wire(path) as wire:
            wire.ask_all([add("others", 2 * i, 1) for i in range(1, MAX_SESSIONS + 1)])
        store.snapshot()

    error, content = retried(
        path,
        lambda engine: engine.add("n"),
        meanwhile,
        overrides={"raft.persistence.strategy": "MemFirst"},
    )
    assert isinstance(error, OutcomeUnknownError)
    assert content == {b"n": b"11", b"others": b"%d" % MAX_SESSIONS}


@pytest.mark.long
def test_burst_of_writes_does_not_expire_its_own_sessions(path):
    async def main():
        async with engine_on(path, overrides={"raft.persistence.strategy": "MemFirst"}) as engine:
            writes = [engine.put("k", "v") for _ in range(MAX_SESSIONS + 1000)]
            await writes[1000]
            kill(node_pid(path))
            assert [await each for each in writes] == [*range(1, len(writes) + 1)]

    run(main())


@pytest.mark.long
@pytest.mark.parametrize("snapshot", [False, True])
def test_retried_command_of_a_state_machine_runs_once(path, snapshot):
    async def main():
        async with engine_on(path, machines={"ledger": Ledger}) as engine:
            ledger = engine.machine("ledger")
            pending = ledger.pay(5)
            lose_response(engine)
            with dengine.open(path, shared=True) as store:
                assert store.machine("ledger").pay(1) == 6
                if snapshot:
                    store.snapshot()
                kill(node_pid(path))
            assert (await pending, await ledger.total()) == (5, 6)

    run(main())


@pytest.mark.long
def test_oldest_sessions_expire_only_beyond_the_limit(path):
    def retry(session):
        return wire.ask(add("n", session, 1, 0))

    with dengine.open(path, shared=True, strategy="MemFirst") as store, Wire(path) as wire:
        wire.ask_all([add("n", session, 1) for session in range(1, MAX_SESSIONS + 1)])
        assert retry(1).number == 1
        assert wire.ask(add("n", 2, 2)).number == MAX_SESSIONS + 1  # now the newest
        assert isinstance(retry(2).error, OutcomeUnknownError)  # superseded
        assert wire.ask(add("n", MAX_SESSIONS + 1, 1)).number == MAX_SESSIONS + 2
        last_expired = MAX_SESSIONS // 2 + 1
        for session in (1, 3, last_expired):
            assert isinstance(retry(session).error, OutcomeUnknownError)
        assert retry(last_expired + 1).number == last_expired + 1
        assert wire.ask(add("n", 2, 2, 0)).number == MAX_SESSIONS + 1
        assert store["n"] == b"%d" % (MAX_SESSIONS + 2)
        # A first attempt that was sent after those sessions were last used cannot have been lost.
        assert wire.ask(add("n", 1 << 40, 1, MAX_SESSIONS)).number == MAX_SESSIONS + 3


@pytest.mark.long
def test_oldest_results_are_dropped_only_beyond_the_limit(path):
    def kept(wire, sessions):
        responses = [wire.ask(read_in_txn("k", session, 1, 0)) for session in sessions]
        assert not any(each.error for each in responses)
        return [bool(each.body) and msgpack.decode(each.body)[0][1] == value for each in responses]

    value, fit = bytes(MIB - 100), MAX_KEPT_BYTES // MIB + 1  # the newest does not count
    with dengine.open(path, shared=True, strategy="MemFirst") as store:
        store["k"] = value
        with Wire(path) as wire:
            for session in range(1, fit + 1):
                wire.ask(read_in_txn("k", session, 1))
            assert kept(wire, range(1, fit + 1)) == [True] * fit
        store.snapshot()  # in several frames
        kill(node_pid(path))
        assert len(store) == 1
        with Wire(path) as wire:
            assert kept(wire, range(1, fit + 1)) == [True] * fit
            wire.ask(read_in_txn("k", fit + 1, 1))
            store["k"] = "changed"
            assert kept(wire, range(1, fit + 2)) == [False] * (fit - 3) + [True] * 4


@pytest.mark.long
def test_check_backup_and_restore_accept_sessions(path, tmp_path):
    with dengine.open(path, shared=True) as store:
        store["k"] = "v"
        store.txn(then=[{"get": {"key": "k"}}])
        snapshot = store.snapshot()
        store.add("n")
    checked = cli("check", path)
    assert checked.exit_code == 0, checked.output
    assert "not a dengine file" not in checked.output
    assert cli("backup", path, tmp_path / "backup").exit_code == 0
    for file, content in (
        (snapshot, {b"k": b"v"}),
        (tmp_path / "backup", {b"k": b"v", b"n": b"1"}),
    ):
        restored = tmp_path / f"restored{len(content)}"
        assert cli("restore", file, restored).exit_code == 0
        assert cli("check", restored).exit_code == 0
        with dengine.open(restored) as store:
            assert dict(store) == content

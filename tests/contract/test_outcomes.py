"""The HTTP API, Store, Engine, Client and the manual all agree with the table of outcomes."""

from __future__ import annotations

import asyncio
import json
import re
from collections import defaultdict
from pathlib import Path

import pytest

import dengine
from dengine import Engine, errors
from dengine._core.base.interfaces import Status
from dengine._core.http.response import NUMBERS, Problem, title
from dengine._model.outcomes import OUTCOMES, Action, Data, OutcomeSpec, conflict, failure
from dengine.client import Client
from tests.http.harness import Server, request, serving
from tests.sim import outcomes
from tests.sim.problems import problem
from tests.support.cluster import ROOT
from tests.support.fake_node import Peer, drop
from tests.support.fake_node import serving as serving_kv

GET, PUT = 0, 1
BY_STATUS = {row.status: name for name, row in OUTCOMES.items() if row.status}
FAILURES = [name for name, row in OUTCOMES.items() if row.error]


def page(name: str) -> str:
    return (ROOT / "docs" / f"{name}.md").read_text()


# --------------------------------------------------------------------------------- the table
def test_every_status_and_every_problem_has_a_row() -> None:
    assert {*BY_STATUS} == {*Status.__members__} - {"OK", "STATUSES"}
    assert len(BY_STATUS) == sum(bool(row.status) for row in OUTCOMES.values())
    assert {*Problem.__members__} - {"NONE", "FIRST_UNNAMED", "PROBLEMS"} <= {*OUTCOMES}
    others = {*OUTCOMES} - {*Problem.__members__} - {"REFUSED"}  # raised by state machines
    assert all(OUTCOMES[name].status for name in others)


def test_rows_that_a_client_cannot_distinguish_are_equivalent() -> None:
    """Compare rows with the same code, and rows with the same status below 500.

    A proxy may respond with such a status and no code.
    """
    meanings = defaultdict(set)
    for row in OUTCOMES.values():
        meanings[row.code].add((row.http, row.client_error or row.error, row.data, row.action))
        if row.http < 500 and row.error:
            meanings[row.http].add((row.error, row.data, row.action))
    assert not {key: found for key, found in meanings.items() if len(found) > 1}


@pytest.mark.parametrize("name", OUTCOMES)
def test_row_is_consistent(name: str) -> None:
    row = OUTCOMES[name]
    for text in filter(None, (row.what, row.advice, row.python_advice)):
        assert text.strip(" .;") == text
    assert (row.data is Data.UNKNOWN) == (row.error is errors.OutcomeUnknownError)
    assert row.wait_s == (row.http in (503, 507))
    kind = row.error
    if kind is not None and issubclass(kind, errors.RequestError):
        assert row.data is Data.UNCHANGED
        assert row.action is not Action.RETRY


# ------------------------------------------------------------------------------------- HTTP
@pytest.mark.parametrize("name", OUTCOMES)
def test_problem_response_matches_its_row(name: str) -> None:
    row = OUTCOMES[name]
    head, _, body = problem(NUMBERS[name]).decode().partition("\r\n\r\n")
    fields = json.loads(body)
    assert title(NUMBERS[name]) == (row.http, row.code)
    assert head.startswith(f"HTTP/1.1 {row.http} {fields['title']}\r\n")
    assert (fields["status"], fields["code"]) == (row.http, row.code)
    assert fields["detail"] == row.detail() + "."
    assert (f"\r\nRetry-After: {row.wait_s}\r\n" in head) == (row.wait_s > 0)
    assert row.headers in head


def test_http_maps_every_status_to_its_row() -> None:
    async def test(server: Server) -> None:
        server.driver.hold = True
        async with server.client() as client:
            for status, name in BY_STATUS.items():
                row = OUTCOMES[name]
                client.send(request(b"GET" if row.data is Data.READ else b"PUT", b"/kv/a"))
                await server.eventually(lambda: server.driver.submitted == 1)
                server.driver.fail(Status[status])
                answer = await client.response()
                assert (answer.status, answer.code) == (row.http, row.code)
                assert answer.json["detail"] == row.detail() + "."

    serving(test, default_policy=0)


# ------------------------------------------------------------------------- Store and Engine
def matches_row(error: BaseException, row: OutcomeSpec) -> bool:
    return type(error) is row.error and row.data.value in str(error)


def test_engine_raises_the_error_of_the_row(tmp_path: Path) -> None:
    async def main() -> None:
        async with Engine.open(tmp_path / "n", loop="current") as e:
            for status, name in BY_STATUS.items():
                row = OUTCOMES[name]
                call = outcomes.engine(e, GET if row.data is Data.READ else PUT, Status[status])
                if row.error is None:
                    assert await call == 1  # the result of the follow-up request
                else:
                    with pytest.raises(row.error) as raised:
                        await call
                    assert matches_row(raised.value, row)

    asyncio.run(main())


def test_engine_with_torn_state_refuses_reads(tmp_path: Path) -> None:
    async def main() -> None:
        async with Engine.open(tmp_path / "n", loop="current") as e:
            await e.put("k", "v")
            assert await e.get("k") == b"v"
            with pytest.raises(errors.ClosedError):
                await outcomes.torn(e)

    asyncio.run(main())


def test_store_raises_the_error_of_the_row(tmp_path: Path) -> None:
    with dengine.open(tmp_path / "s") as s:
        for status, name in BY_STATUS.items():
            row = OUTCOMES[name]
            if row.error and status not in ("CONFLICT", "STOPPED"):
                with pytest.raises(row.error) as raised:
                    outcomes.store(s, Status[status])
                assert matches_row(raised.value, row)
        with pytest.raises(errors.ConflictError) as refused:
            s.put("k", "v", if_revision=3)
        assert matches_row(refused.value, OUTCOMES["CONFLICTED"])
    with pytest.raises(errors.ClosedError):
        outcomes.store(s, Status["STOPPED"])


def test_errors_name_the_failure_that_stopped_the_node() -> None:
    broken = errors.StorageError("the disk is gone")
    assert isinstance(failure("HAS_STOPPED", broken), errors.StorageError)
    assert isinstance(failure("HAS_STOPPED", errors.ClosedError("it ended")), errors.ClosedError)
    unknown = failure("OUTCOME_UNKNOWN", broken)
    assert matches_row(unknown, OUTCOMES["OUTCOME_UNKNOWN"])
    assert "the disk is gone" in str(unknown)


# ----------------------------------------------------------------------------------- Client
def refuse(peer: Peer, name: str) -> None:
    peer.fail = lambda h: h.wfile.write(problem(NUMBERS[name])) and drop(h)


@pytest.mark.usefixtures("client_clock")
@pytest.mark.parametrize("name", FAILURES)
def test_client_raises_the_error_of_the_row(peer: Peer, name: str) -> None:
    row = OUTCOMES[name]
    refuse(peer, name)
    with Client(peer.url, timeout=0.1) as client:
        if row.data is not Data.READ:
            with pytest.raises(row.client_error or row.error or errors.Error) as raised:
                client.put("k", "v")
            assert type(raised.value) is (row.client_error or row.error)
            assert row.data.value in str(raised.value).lower()
        with pytest.raises(errors.Error) as raised:
            client.get("k")
    final = row.action is not Action.RETRY
    assert isinstance(raised.value, row.error if final and row.error else errors.UnavailableError)
    assert not isinstance(raised.value, errors.OutcomeUnknownError)


@pytest.mark.usefixtures("client_clock")
@pytest.mark.parametrize("name", FAILURES)
def test_client_retries_only_if_the_row_allows_it(peer: Peer, name: str) -> None:
    row = OUTCOMES[name]
    refuse(peer, name)
    with serving_kv() as other, Client([peer.url, other.url], timeout=60) as client:
        if row.action is Action.RETRY:
            assert client.put("k", "v") == 1
            assert peer.keys == other.keys
        else:
            with pytest.raises(row.error or errors.Error):
                client.put("k", "v")
            assert not other.requests


@pytest.mark.usefixtures("client_clock")
@pytest.mark.parametrize("name", FAILURES)
def test_transient_errors_from_a_retrying_proxy_are_unknown_outcomes(peer: Peer, name: str) -> None:
    row = OUTCOMES[name]
    answer = json.dumps({"code": row.code, "detail": row.detail()}).encode()
    peer.fail = lambda h: h.answer(row.http, answer, Idempotency_Key="k") or True
    unknown = row.is_transient or row.data is Data.UNKNOWN
    kind = errors.OutcomeUnknownError if unknown else row.error or errors.Error
    with Client(peer.url, timeout=0.1) as client, pytest.raises(kind):
        client.put("k", "v")


def test_conflict_message_is_the_same_for_store_and_client(peer: Peer, tmp_path: Path) -> None:
    messages = []
    with dengine.open(tmp_path / "s") as s, Client(peer.url) as client:
        for call in (
            lambda: s.put("k", "v", if_revision=3),
            lambda: client.put("k", "v", if_revision=3),
        ):
            with pytest.raises(errors.ConflictError) as raised:
                call()
            messages.append(str(raised.value))
    assert messages == [str(conflict(b"k", 3, 0))] * 2


# ------------------------------------------------------------------------------------------ manual
def test_troubleshooting_pairs_exceptions_with_their_codes() -> None:
    pairs = re.findall(r"`(\w+Error)` \((\d+)(?:\s`(\w+)`)?\)", page("troubleshooting"))
    assert len(pairs) >= 8
    known = {
        (row.error.__name__, str(row.http), code)
        for row in OUTCOMES.values()
        for code in (row.code, "")
        if row.error
    }
    assert {*pairs} <= known

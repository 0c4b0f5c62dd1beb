"""The campaign must notice each way of missing its goal."""

from __future__ import annotations

import pytest

from dengine import Change, Event, errors
from tests.campaigns.chaos.changes import WatchLog
from tests.campaigns.chaos.http import Response
from tests.campaigns.histories.history import Operation
from tests.campaigns.operations.sick.callers import Callers
from tests.campaigns.operations.sick.cells import (
    Result,
    is_clear,
    judge_data,
    judge_requests,
    repeated_writes,
    stale_reads,
)
from tests.campaigns.operations.sick.traffic import WATCHED, Request, StatusError, Traffic

pytestmark = pytest.mark.long

KEY = "watched/0"
OTHERS = {b"watched/%d" % n: b"%d" % (n + 2) for n in range(1, 5)}
JSON = {"content-type": "application/problem+json"}


def put(revision: int, due: float, seconds: float = 0.001) -> Request:
    return Request(
        "caller",
        due,
        Operation(
            process=revision,
            kind="put",
            key=KEY,
            value=str(revision),
            revision=revision,
            outcome="ok",
            start=int(due * 1e9),
            end=int((due + seconds) * 1e9),
        ),
    )


@pytest.mark.parametrize(
    ("due", "seconds", "count", "verdict"),
    [(1, 3.9, 50, "ok"), (1, 4.1, 1, "MISS"), (11, 0.2, 1, "ok"), (11, 0.2, 2, "MISS")],
)
def test_speed_is_judged_only_in_the_full_form(due, seconds, count, verdict) -> None:
    result = judge_requests([put(1, 12)] * 100 + [put(1, due, seconds)] * count, struck=0)
    assert (result.verdict(timed=True), result.verdict(timed=False)) == (verdict, "ok")


def test_one_failure_is_a_miss() -> None:
    failed = put(2, 7.5)
    failed.error = StatusError(Response(502, {}, b"<html>"))
    result = judge_requests([put(1, 5), failed], struck=5)
    assert result.verdict(timed=False) == "MISS"
    assert result.wrong == ["caller: 1 x 502 from the proxy, from 2.50 to 2.50 s"]


@pytest.mark.parametrize(
    ("revisions", "events", "complaint"),
    [
        ([1, 2], [b"1", b"2"], ""),
        ([2, 1], [b"1", b"2"], "not linearizable"),
        ([1, 2], [b"1"], "missed 1 events"),
        ([1, 2], [b"1", b"2", b"1"], "applied twice"),
    ],
)
def test_history_and_watches_are_checked(revisions, events, complaint) -> None:
    callers, log, result = object.__new__(Callers), WatchLog(WATCHED), Result()
    callers.traffic, callers.watches = Traffic([], {}, 1), {"watcher": log}
    callers.traffic.requests = [put(revision, due) for due, revision in enumerate(revisions, 1)]
    for revision, value in enumerate(events, 1):
        change = Change(KEY.encode(), value, revision, log.state.get(KEY.encode()))
        log.take(Event(revision, [change]))
    judge_data(result, callers)
    assert len(result.wrong) == bool(complaint)
    assert complaint in "".join(result.wrong)


@pytest.mark.parametrize(
    ("call", "results", "complaint"),
    [
        ("get_many", [[b"2", *OTHERS.values()]], ""),
        ("get_many", [[b"1", *OTHERS.values()]], "missed revision 2"),
        ("items", [[(KEY.encode(), b"2"), *OTHERS.items()]], ""),
        ("items", [[*OTHERS.items()]], "missed revision 2"),
        ("add", [2, 1], ""),
        ("add", [1, 1], "returned 1 numbers"),
        ("add", [1, 3], "up to 3"),
        ("transact", [1], ""),
        ("transact", [2], "to 2"),
    ],
)
def test_results_of_the_other_calls_are_checked(call, results, complaint) -> None:
    traffic = Traffic([], {}, 1)
    traffic.requests = [put(revision, revision) for revision in range(1, 7)]
    for request, key in zip(traffic.requests[2:], OTHERS, strict=True):
        request.op.key = key.decode()
    for result in results:
        traffic.requests.append(Request("caller", 9, put(9, 9).op, None, call, result))
    found = [*stale_reads(traffic), *repeated_writes(traffic)]
    assert len(found) == bool(complaint)
    assert complaint in "".join(found)


def test_only_a_node_gives_a_clear_error() -> None:
    assert is_clear(StatusError(Response(503, JSON, b'{"code":"not_proposed"}')))
    assert is_clear(errors.NotProposedError("http://127.0.0.1:15020: no leader"))
    assert not is_clear(StatusError(Response(503, {}, b"<html>")))
    assert not is_clear(errors.OutcomeUnknownError("http://127.0.0.1:15020: HTTP 502; retry"))
    assert not is_clear(ConnectionResetError())

"""A result is equal, with its offset, or an error. tests/contract has that for each class."""

from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any

import msgspec
import pydantic
import pytest

import dengine
from dengine import errors
from dengine._machines.command_results import Typed, run_query
from dengine._machines.method import Method
from dengine._machines.runner import Runner
from dengine._machines.state import SavedState
from tests.contract.bank import Bank
from tests.contract.blocking import Blocking, loop_in_thread
from tests.support.cluster import Cluster, request

TEXT = "2030-01-01T00:30:00+09:00"
START = datetime.fromisoformat(TEXT)
PLAIN = {"price": "9.50", "start": TEXT}
MACHINES = {"bank": "tests.contract.bank:Bank"}


@dataclass(frozen=True)
class Slot:
    start: datetime


@dataclass
class Postponed:
    start: datetime
    times: int

    def __post_init__(self):
        self.times += 1


class Model(pydantic.BaseModel):
    start: datetime


def returning(kind, value):
    def read(_):
        return value

    read.__annotations__ = {"return": kind}
    (method := Method(read)).prepare()
    return method


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (datetime, START),
        (datetime, START.astimezone(UTC)),
        (datetime | None, START.astimezone(UTC)),
        (set[datetime], {START}),
        (dict[datetime, int], {START: 1}),
        (list[Slot], [Slot(START)]),
        (Postponed, Postponed(START, 0)),
        (tuple[Model, datetime], (Model(start=TEXT), START)),
        (dict[Slot, int], {Slot(START.astimezone(UTC)): 1}),
        (dict, {"start": START.astimezone(UTC), "nan": float("nan")}),
        (int, "not as declared, but equal"),
    ],
)
def test_equal_result(kind, value):
    result = run_query(None, returning(kind, value), ())
    assert repr(result) == repr(value)


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (Any, START),
        (Any, Slot(START.astimezone(UTC))),
        (Any, {1}),
        (Any, print),
        (dict, {"start": START}),
        (dict[Slot, int], {Slot(START): 1}),
        (int, Decimal("1.5")),
        (list[int], [Decimal("1.5")]),
    ],
)
def test_changed_result(kind, value):
    with pytest.raises(errors.ResultError, match="the query read"):
        run_query(None, returning(kind, value), ())


def test_a_record_as_a_key_of_an_argument_does_not_lose_its_offset():
    def book(_, slots: dict[Slot, int]): ...

    (method := Method(book)).prepare()
    slots = {Slot(START.astimezone(UTC)): 1}
    assert repr(method.decode(method.encode([slots], {}))) == repr((slots,))
    with pytest.raises(errors.RequestError, match="would lose its offset"):
        method.encode([{Slot(START): 1}], {})


def cached(kind, value):
    """Return a result's replicated entry, and what a retry gets from a node that has loaded it."""
    first, second = (Runner({"bank": Bank()}) for _ in range(2))
    first.remember(Typed(returning(kind, value), value), ok=True)
    second.load(state := first.dump())
    assert not SavedState.decode(state).machines_in_use()
    [(_, (_, entry))] = SavedState.decode(state).results
    return msgspec.msgpack.decode(entry), second.cache.get(0)


def test_retry_gets_the_offset_although_the_entry_is_that_of_older_releases():
    assert cached(datetime, START) == (["", START], (TEXT, True))


def test_retry_gets_the_error_although_the_entry_is_that_of_older_releases():
    entry, (error, ok) = cached(dict, {"price": Decimal("9.50")})
    assert (entry, type(error), ok) == (["", {"price": "9.50"}], errors.ResultError, False)


@pytest.mark.long
def test_caller_without_the_class_gets_plain_json(tmp_path):
    with Cluster(tmp_path, 1, settings={"machines": MACHINES}) as cluster:
        port = cluster.nodes[1].http
        with dengine.Client(f"127.0.0.1:{port}", timeout=20) as client:
            bank = client.machine("bank")
            assert bank.quote("9.50", TEXT) == bank.quoted("9.50", TEXT) == PLAIN
            assert bank.book(TEXT) == bank.booked(TEXT) == {"starts": [TEXT]}
        body = msgspec.json.encode(PLAIN)
        for headers in ({}, {"Idempotency-Key": "a"}, {"Idempotency-Key": "a"}):
            response = request(port, "POST", "/machines/bank/quote", body, headers)
            assert response.json == {"result": PLAIN}


@pytest.mark.long
def test_process_that_cannot_import_the_class_gets_plain_data(tmp_path, monkeypatch):
    options = {"shared": True, "machines": MACHINES}
    with (
        dengine.open(tmp_path, **options) as store,
        loop_in_thread() as loop,
        Blocking(engine := dengine.Engine.open(tmp_path, **options), loop),
    ):
        monkeypatch.setattr("dengine._shared.machine_code.imported", lambda _: None)
        for db in (store, Blocking(engine, loop)):
            bank = db.machine("bank")
            assert bank.quote("9.50", TEXT) == bank.quoted("9.50", TEXT) == PLAIN

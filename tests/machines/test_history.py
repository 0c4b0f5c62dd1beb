"""Editing a program between runs never changes the outcomes that callers have already seen."""

import asyncio
import os
import pickle
from collections import Counter, defaultdict, namedtuple
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum
from functools import partial

import msgspec
import pydantic
import pytest

import dengine
from dengine import errors
from dengine._machines import serialization
from tests.contract.blocking import Blocking, loop_in_thread
from tests.machines.programs import as_if_killed, declare
from tests.support.cluster import Cluster
from tests.support.engines import run, three
from tests.support.processes import in_fork


class Till(dengine.Machine):
    def __init__(self):
        self.paid = []

    @dengine.command
    def pay(self, amount: int) -> int:
        if amount < 0:
            raise dengine.Refused("negative")
        self.paid.append(100 // amount)
        return len(self.paid)

    @dengine.query
    def all(self) -> list[int]:
        return self.paid


class Lenient(Till):
    @dengine.command
    def pay(self, amount: int, note: str = "") -> int:
        self.paid.append(100 // amount if amount else 0)
        return len(self.paid)


class Strict(Till):
    @dengine.command
    def pay(self, amount: int) -> int:
        raise dengine.Refused("closed")


class Retyped(Till):
    @dengine.command
    def pay(self, amount: str) -> None:
        """Cannot decode the history."""


class Renamed(Till):
    pay = None

    @dengine.command(formerly="pay")
    def settle(self, amount: int) -> int:
        return Till.pay.function(self, amount)


class Retired(Till):
    @dengine.command(retired=True)
    def pay(self, amount: int) -> int:
        return Till.pay.function(self, amount)


class Without(Till):
    pay = None


for edited in (Lenient.pay, Strict.pay, Retyped.pay, Renamed.settle, Retired.pay):
    declare(edited, Till.pay)


@pytest.fixture(params=["Store", "Engine"])
def opened(request, tmp_path):
    """Return a function that opens the same directory with a given machine class."""
    with loop_in_thread() as loop, as_if_killed():
        yield (
            lambda kind: (
                dengine.open(tmp_path, machines={"till": kind()})
                if request.param == "Store"
                else Blocking(dengine.Engine.open(tmp_path, machines={"till": kind()}), loop)
            )
        )


def pay(db, *amounts):
    """Pay each amount, and return the types of the errors raised."""
    raised = []
    for amount in amounts:
        try:
            db.machine("till").pay(amount)
        except errors.RequestError as error:
            raised.append(type(error))
    return raised


def test_failures_and_refusals_are_not_replayed_as_successes(opened):
    with opened(Till) as db:
        assert pay(db, 1, 0, -1, 2, -2, 0) == [
            errors.RequestError,
            dengine.Refused,
            dengine.Refused,
            errors.RequestError,
        ]
    for _ in range(2):
        with opened(Lenient) as db:
            assert db.machine("till").all() == [100, 50]


@pytest.mark.parametrize("amount", [0, -1])
def test_failure_is_durable_once_reported(tmp_path, amount):
    def fail_and_die():
        db = dengine.open(tmp_path, machines={"till": Till()})
        os._exit(0 if pay(db, 1, amount) else 1)

    in_fork(fail_and_die)
    with dengine.open(tmp_path, machines={"till": Lenient()}) as db:
        assert db.machine("till").all() == [100]


@pytest.mark.long
def test_verdict_read_after_its_command_has_run(tmp_path):
    """The log is applied in slices, and the state is saved between them."""
    with as_if_killed(), pytest.MonkeyPatch.context() as patch:
        patch.setattr(Till, "REFUSALS_CHANGE_NOTHING", True)
        db = dengine.open(tmp_path, strategy="MemFirst", machines={"till": (till := Till())})
        paid = till.paid
        for _ in range(3000):
            pay(db, 1, -1)
            assert till.paid is paid, "a refusal must not reload the state and replay the log"
        db.close()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("dengine._machines.saving.SAVED_BYTES", 1)
        with dengine.open(tmp_path, machines={"till": Lenient()}) as db:
            assert db.machine("till").all() == [100] * 3000


@pytest.mark.parametrize(
    ("kind", "message"),
    [
        (Strict, r"till.pay/1 has succeeded according to the log, .* Refused: closed"),
        (Retyped, r"cannot decode the arguments of till.pay/1:"),
        (Without, r"till.pay/1, which this program lacks"),
    ],
)
def test_unreplayable_history_is_refused_and_names_the_command(opened, kind, message):
    with opened(Till) as db:
        pay(db, 1)
    with pytest.raises(errors.FormatError, match=message), opened(kind):
        pass
    with opened(Till) as db:
        assert db.machine("till").all() == [100]


def test_command_can_be_renamed_or_retired(opened):
    with opened(Till) as db:
        pay(db, 1)
    with opened(Retired) as db:
        with pytest.raises(errors.RequestError, match=r"till\.pay is retired"):
            db.machine("till").pay(1)
        assert db.machine("till").all() == [100]
    with opened(Renamed) as db:
        assert [db.machine("till").settle(2), db.machine("till").pay(4)] == [2, 3]
    with opened(Renamed) as db:
        assert db.machine("till").all() == [100, 50, 25]


def test_command_that_never_succeeded_can_be_deleted(opened):
    with opened(Till) as db:
        pay(db, 0, -1)
    with opened(Without) as db:
        assert db.machine("till").all() == []


def test_snapshot_does_not_need_earlier_commands(tmp_path):
    with dengine.open(tmp_path, machines={"till": Till()}) as db:
        pay(db, 1, 0, -1)
        db.snapshot()
    with dengine.open(tmp_path, machines={"till": Without()}) as db:
        assert db.machine("till").all() == [100]


@pytest.mark.long
def test_first_refusals_of_a_new_cluster_are_recorded(tmp_path):
    """These commands are built before the nodes know the cluster version."""
    files = [node.config for node in Cluster(tmp_path).nodes.values()]

    async def use(file, kind, call, done):
        async with dengine.Engine.open(file, machines={"till": kind()}) as engine:
            result = await asyncio.gather(call(engine.machine("till")), return_exceptions=True)
            await done.wait()
            return result[0]

    async def on_all(kind, call):
        done = asyncio.Barrier(3)
        return await asyncio.gather(*[use(file, kind, call, done) for file in files])

    assert {*map(type, run(on_all(Till, lambda till: till.pay(-1, timeout=15))))} == {
        dengine.Refused
    }
    assert run(on_all(Lenient, lambda till: till.all(timeout=15))) == [[]] * 3


@pytest.mark.long
def test_concurrent_refusals_on_all_nodes(tmp_path):
    async def main():
        async with three(tmp_path, machines=lambda: {"till": Till()}) as engines:
            results = await asyncio.gather(
                *[engines[n % 3].machine("till").pay([1, -1, 1, -1, 0][n % 5]) for n in range(500)],
                return_exceptions=True,
            )
            assert sorted(each for each in results if type(each) is int) == [*range(1, 201)]
            assert Counter(map(type, results)) == {
                int: 200,
                dengine.Refused: 200,
                errors.RequestError: 100,
            }
            await engines[0].close()
            await engines[1].wait_leader()
            with pytest.raises(dengine.Refused):
                await engines[1].machine("till").pay(-1, timeout=15)
            for engine in engines[1:]:
                assert await engine.machine("till").all() == [100] * 200

    run(main())


# -------------------------------------------------------------------------- automatic serialization
@dataclass(frozen=True)
class Seat:
    row: int
    tags: frozenset[str] = field(default_factory=frozenset)


def test_plain_attributes_keep_their_types():
    shared = [1]
    state = {
        "a": {1: Decimal("1.10"), (2, 3): {Seat(1), Seat(2)}},
        "c": shared,
        "b": defaultdict(list, x=shared),
        "d": datetime.now(UTC),
        "e": 10**30,
        "f": Counter("aab"),
    }
    loaded = serialization.loads(serialization.dumps(state))
    assert loaded == state
    assert [type(each) for each in loaded.values()] == [type(each) for each in state.values()]
    assert loaded["b"]["x"] is loaded["c"]


@pytest.mark.parametrize(
    "define",
    [
        make_dataclass,
        partial(make_dataclass, slots=True),
        msgspec.defstruct,
        lambda name, fields: namedtuple(
            name, [each[0] for each in fields], defaults=[each[2] for each in fields]
        ),
    ],
)
def test_new_field_of_a_saved_object_gets_its_default(define, monkeypatch):
    def defined(*names):
        kind = define("Row", [(name, int, 5) for name in names])
        kind.__module__ = __name__
        monkeypatch.setitem(globals(), "Row", kind)
        return kind

    saved = serialization.dumps({"row": defined("a", "c")(1, 7)})
    kind = defined("a", "b", "c")
    assert serialization.loads(saved) == {"row": kind(1, 5, 7)}


class Order(msgspec.Struct):
    left: int

    def __post_init__(self):
        if self.left <= 0:
            raise ValueError("an order needs a quantity")


class StructPrice(msgspec.Struct, frozen=True, dict=True):
    cents: int

    def __post_init__(self):
        self.__dict__["given"] = self.cents
        msgspec.structs.force_setattr(self, "cents", self.cents * 100)


class TuplePrice(namedtuple("TuplePrice", "cents")):
    def __new__(cls, euros):
        return super().__new__(cls, euros * 100)


class ModelPrice(pydantic.BaseModel):
    cents: int

    def model_post_init(self, _):
        self.cents *= 100


class Prices(pydantic.RootModel[list[int]]):
    pass


Step = namedtuple("Step", "x y")


class Direction(Step, Enum):
    UP = 0, 1


@pytest.mark.parametrize(
    "value", [StructPrice(1), TuplePrice(1), ModelPrice(cents=1), Prices([1]), Direction.UP]
)
def test_loading_repeats_no_constructor(value):
    loaded = serialization.loads(serialization.dumps({"a": value}))["a"]
    assert (type(loaded), loaded, loaded.__dict__) == (type(value), value, value.__dict__)


def test_state_that_its_constructor_would_reject_is_loaded(tmp_path):
    class Book(dengine.Machine):
        @dengine.command
        def fill(self) -> None:
            self.order = Order(1)
            self.order.left -= 1

    with dengine.open(tmp_path, machines={"book": Book()}) as db:
        db.machine("book").fill()
        db.snapshot()
    with dengine.open(tmp_path, machines={"book": (book := Book())}):
        assert book.order.left == 0


def test_commands_with_one_function_name_are_refused(tmp_path):
    def by(n):
        return dengine.command(lambda self: self.paid.append(n))

    kind = type("Steps", (Till,), {"up": by(1), "down": by(-1)})
    with pytest.raises(errors.ConfigError, match="two commands"):
        dengine.open(tmp_path, machines={"m": kind()}).close()


def test_state_in_a_class_attribute_is_refused(tmp_path):
    with pytest.raises(errors.ConfigError, match=r"Shared\.seen is a class attribute"):
        dengine.open(tmp_path, machines={"m": type("Shared", (Till,), {"seen": [], "FIXED": []})()})


def test_equal_attributes_have_equal_digests():
    def digest(**state):
        return serialization.dumps(state)[: serialization.DIGEST]

    word = "".join(["a", "b"])
    assert digest(s={0, 8, 16}, t=["ab", "ab"]) == digest(t=["ab", word], s={16, 8, 0})
    assert digest(s={0, 8}) != digest(s={0, 16})


def test_new_attribute_gets_its_initial_value(tmp_path):
    class Counting(Till):
        def __init__(self):
            super().__init__()
            self.visits = 7

    with dengine.open(tmp_path, machines={"till": Till()}) as db:
        pay(db, 1)
        db.snapshot()
    with dengine.open(tmp_path, machines={"till": (till := Counting())}):
        assert vars(till) == {"paid": [100], "visits": 7}


def test_only_plain_data_is_saved_or_loaded(tmp_path):
    till = Till()
    till.output = print
    with pytest.raises(errors.ConfigError, match="the attribute output cannot be saved"):
        dengine.open(tmp_path, machines={"till": till})
    with pytest.raises(TypeError, match=r"needs the class builtins\.print"):
        serialization.loads(bytes(serialization.DIGEST) + pickle.dumps({"output": print}))


def test_async_command_is_refused(tmp_path):
    class Waiting(Till):
        @dengine.command
        async def wait(self) -> None:
            """It would never run."""

    with pytest.raises(errors.ConfigError, match=r"Waiting\.wait must be .* not async"):
        dengine.open(tmp_path, machines={"till": Waiting()})

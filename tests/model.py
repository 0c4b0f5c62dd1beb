"""A reference model of the store in plain Python, and a generator of random commands.

`Model` implements the key operations of Store, Engine and the clients, with the same results and
errors. It follows docs/transactions.md and shares no code with the core. `Generator` draws commands
whose keys, bounds and revisions collide. `perform` runs a command on a model or a blocking store,
and `perform_async` on an asynchronous one.

    python -m tests.model --commands 1000000    compares a Store with the model

To add a command, add a method to `Model` and generate it in `Generator.command`. Transaction
operations belong in `Transaction`, and in `Generator.step` or `Generator.comparison`.
"""

from __future__ import annotations

import argparse
import contextlib
import random
import re
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

import dengine
from dengine._model.outcomes import OUTCOMES, Data, Outcome
from dengine.errors import ConflictError, Error, RequestError, TooLargeError
from tests.support.range_model import select
from tests.support.results import print_result

MAX_CHANGED, MAX_SCANNED, MAX_RETURNED = 10_000, 100_000, 33 << 20  # per transaction
DIGITS = 24  # bytes budgeted for the result of an add
NUMBER = re.compile(rb"[ \t-\r]*([+-]?[0-9]+)[ \t-\r]*")
RELATIONS: dict[str, Callable[[Any, Any], bool]] = {
    "=": lambda a, b: a == b,
    "!=": lambda a, b: a != b,
    ">": lambda a, b: a > b,
    "<": lambda a, b: a < b,
}
LIFE = 50_000  # commands between restarts of the store
Step = dict[str, dict[str, Any]]
Bounds = tuple[bytes, bytes]  # inclusive start and exclusive end; an end of b"" is unbounded


class Item(NamedTuple):
    value: bytes
    revision: int
    created: int
    version: int


MISSING = Item(b"", 0, 0, 0)


def number_in(value: bytes) -> int | None:
    """Parse a decimal signed 64-bit integer, or return None."""
    found = NUMBER.fullmatch(value)
    n = int(found[1]) if found else None
    return n if n is not None and -(2**63) <= n < 2**63 else None


def bounds_of(fields: dict[str, Any]) -> Bounds:
    prefix, start, end = (fields.get(name) or b"" for name in ("prefix", "start", "end"))
    short = prefix.rstrip(b"\xff")
    highs = [high for high in (end, short and short[:-1] + bytes([short[-1] + 1])) if high]
    low, high = max(prefix, start), min(highs, default=b"")
    if high and low >= high:
        raise RequestError("the range ends before it begins")
    return low, high


class Model:
    """A store in which every write applies atomically at one revision, or not at all."""

    def __init__(self) -> None:
        self.store: dict[bytes, Item] = {}
        self.revision = 0

    # ------------------------------------------------------------------------------- one key
    def get(self, key: bytes, default: Any = None) -> Any:
        return self.store[key].value if key in self.store else default

    def entry(self, key: bytes) -> Any:
        item = self.store.get(key)
        return None if item is None else (item.value, item.revision, self.revision)

    def put(self, key: bytes, value: bytes, *, if_revision: int | None = None) -> int:
        self._check(key, if_revision)
        return self._change([(key, value)])

    def delete(self, key: bytes, *, if_revision: int | None = None) -> bool:
        self._check(key, if_revision)
        there = key in self.store
        self._change([(key, None)])
        return there

    def write(
        self, changes: list[tuple[bytes, bytes | None]], if_revisions: dict[bytes, int] | None
    ) -> int:
        """Apply a batch and return the store's revision, even if it only deleted missing keys.

        An empty batch is not written and returns 0.
        """
        if not changes:
            return 0
        for key, revision in (if_revisions or {}).items():
            self._check(key, revision)
        return self._change(changes)

    def _check(self, key: bytes, revision: int | None) -> None:
        found = self.store.get(key, MISSING).revision
        if revision is not None and revision != found:
            raise ConflictError("", found)

    def _change(self, changes: Iterable[tuple[bytes, bytes | None]]) -> int:
        new = self.revision + 1
        for key, value in changes:
            old = self.store.pop(key, None)
            if value is not None:
                created, version = (new, 0) if old is None else (old.created, old.version)
                self.store[key] = Item(value, new, created, version + 1)
            if value is not None or old is not None:
                self.revision = new
        return self.revision

    # ------------------------------------------------------------------------------- ranges
    def items(self, **bounds: Any) -> list[tuple[bytes, bytes]]:
        return select(self.get_all(), **bounds)

    def get_all(self) -> dict[bytes, bytes]:
        return {key: item.value for key, item in self.store.items()}

    def count(self, **bounds: Any) -> int:
        return len(self.items(**bounds))

    def delete_range(self, **bounds: Any) -> int:
        return int(self.txn(then=[{"delete_range": bounds}]).results[0])

    def between(self, bounds: Bounds) -> list[bytes]:
        return sorted(
            key for key in self.store if key >= bounds[0] and (not bounds[1] or key < bounds[1])
        )

    # ------------------------------------------------------------------------------- transactions
    def add(self, key: bytes, n: int = 1) -> int:
        return int(self.txn(then=[{"add": {"key": key, "n": n}}]).results[0])

    def txn(
        self,
        compare: Iterable[dict[str, Any]] = (),
        then: Iterable[Step] = (),
        otherwise: Iterable[Step] = (),
    ) -> Any:
        return Transaction(self).run(list(compare), list(then), list(otherwise))

    def transact(self, acts: list[tuple[Any, ...]]) -> list[Any]:
        """Model a transaction function that performs `acts` in order and returns its reads."""
        steps: dict[bytes, bytes | None] = {}
        read = []
        for name, key, *value in acts:
            now = self.get_all() | steps
            seen = {k: v for k, v in now.items() if v is not None}
            if name == "get":
                read.append(seen.get(key))
            elif name == "items":
                read.append(select(seen, key))
            else:
                steps.pop(key, None)
                steps[key] = value[0] if value else None
        self._change(steps.items())
        return read


class Transaction:
    """Applies one transaction.

    All comparisons, including nested ones, see the state before the transaction. Limits are checked
    against the worst case, in which every earlier put falls inside every later range.
    """

    def __init__(self, model: Model) -> None:
        self.model, self.state = model, model.store
        self.scanned = self.puts = self.changes = self.written = self.given = 0

    def run(self, compare: list[Any], then: list[Step], otherwise: list[Step]) -> Outcome:
        validate_bounds(compare, then, otherwise)
        held, steps = self.choose(compare, then, otherwise)
        self.estimate(steps)
        model, before = Model(), self.model.revision
        model.store, model.revision = dict(self.state), before
        results = self.perform(model, steps, before)  # raises if an add fails
        self.model.store, self.model.revision = model.store, model.revision
        return Outcome(held, model.revision, with_revision(results, model.revision))

    # ------------------------------------------------------------------------------- comparisons
    def choose(self, compare: list[Any], then: list[Any], otherwise: list[Any]) -> Any:
        """Return whether all comparisons hold and the chosen branch, resolving nested ones too."""
        held = all(self.holds(c) for c in compare)
        self.limit()
        return held, [
            (
                "txn",
                self.choose(
                    *(list(fields.get(part) or ()) for part in ("compare", "then", "otherwise"))
                ),
            )
            if name == "txn"
            else (name, fields)
            for step in (then if held else otherwise)
            for name, fields in step.items()
        ]

    def holds(self, c: dict[str, Any]) -> bool:
        what = next(name for name in c if name not in ("key", "prefix", "start", "end"))
        wanted: Any = c[what]
        relation = "="
        if what == "exists":
            what, relation, wanted = "version", ">" if wanted else "=", 0
        elif isinstance(wanted, dict):
            relation, wanted = next(iter(wanted.items()))
        relates = RELATIONS[relation]
        keys = [c["key"]] if "key" in c else self.model.between(bounds_of(c))
        if what in ("count", "newest", "oldest"):
            self.scanned += len(keys)
            found = {
                "count": len(keys),
                "newest": max((self.state[k].revision for k in keys), default=0),
                "oldest": min((self.state[k].created for k in keys), default=0),
            }
            return relates(found[what], wanted)
        if "key" not in c and not keys:
            return what != "value" and relates(0, wanted)
        for key in keys:
            self.scanned += "key" not in c
            if what == "value":
                if key not in self.state or not relates(self.state[key].value, wanted):
                    return False
            elif not relates(
                0 if what == "lease" else getattr(self.state.get(key, MISSING), what), wanted
            ):
                return False
        return True

    # ------------------------------------------------------------------------------- limits
    def limit(self) -> None:
        if self.changes > MAX_CHANGED or self.scanned > MAX_SCANNED or self.given > MAX_RETURNED:
            raise TooLargeError("")

    def estimate(self, steps: list[Any]) -> None:
        for name, fields in steps:
            if name == "txn":
                self.estimate(fields[1])
            elif name in ("put", "add"):
                self.puts += 1
                self.changes += 1
                self.written += len(fields["key"]) + (
                    len(fields["value"]) if name == "put" else DIGITS
                )
            elif name == "delete":
                self.changes += 1
            elif name in ("get", "entry", "touch"):
                self.changes += name == "touch"
                self.given += self.written + len(self.state.get(fields["key"], MISSING).value)
            else:
                self.estimate_range(name, fields)
            self.limit()

    def estimate_range(self, name: str, fields: dict[str, Any]) -> None:
        most = fields.get("limit") or 1 << 62
        keys = self.model.between(bounds_of(fields))[:: -1 if fields.get("reverse") else 1][:most]
        found = min(most, len(keys) + self.puts)
        self.scanned += found
        if name == "delete_range":
            self.changes += found
        elif name != "count":
            self.given += (
                self.written
                + sum(map(len, keys))
                + (sum(len(self.state[key].value) for key in keys) if name == "items" else 0)
            )

    # ------------------------------------------------------------------------------- operations
    def perform(self, model: Model, steps: list[Any], before: int) -> list[Any]:
        """Return (name, result) for each operation. `with_revision` fills in the revisions."""
        results: list[Any] = []
        for name, fields in steps:
            after, model.revision = model.revision, before  # all share one revision
            bounds = {k: v for k, v in fields.items() if v} if isinstance(fields, dict) else {}
            given: Any
            if name == "txn":
                model.revision = after
                given = fields[0], self.perform(model, fields[1], before)
                after = model.revision
            elif name == "put":
                given = model.put(fields["key"], fields["value"])
            elif name == "delete":
                given = model.delete(fields["key"])
            elif name == "touch":
                if given := fields["key"] in model.store:
                    model.put(fields["key"], model.get(fields["key"]))
            elif name == "add":
                have = number_in(model.get(fields["key"], b"0"))
                given = None if have is None else have + fields.get("n", 1)
                if given is None or not -(2**63) <= given < 2**63:
                    raise RequestError("no number")
                model.put(fields["key"], b"%d" % given)
            elif name == "delete_range":
                keys = model.between(bounds_of(fields))[: fields.get("limit")]
                model.write([(key, None) for key in keys], None)
                given = len(keys)
            elif name in ("get", "entry"):
                given = getattr(model, name)(fields["key"])
            else:
                given = model.items(**bounds)
                if name != "items":
                    given = [key for key, _ in given] if name == "keys" else len(given)
            results.append((name, given))
            model.revision = max(after, model.revision)
        return results


def validate_bounds(compare: Iterable[Any], *branches: Iterable[Step]) -> None:
    """Validate all range bounds, including those in branches that are not taken."""
    for fields in (
        *compare,
        *(fields for steps in branches for step in steps for fields in step.values()),
    ):
        bounds_of(fields)
        if "compare" in fields:
            validate_bounds(fields["compare"], fields["then"], fields.get("otherwise", ()))


def with_revision(results: list[Any], revision: int) -> list[Any]:
    """Return the results of the operations with the transaction's final revision filled in."""
    return [
        revision
        if name == "put"
        else Outcome(given[0], revision, with_revision(given[1], revision))
        if name == "txn"
        else (*given[:2], revision)
        if name == "entry" and given is not None
        else given
        for name, given in results
    ]


# ------------------------------------------------------------------------------------- commands
class Command(NamedTuple):
    name: str  # the method to call
    arguments: dict[str, Any]


def perform(store: Any, command: Command) -> Any:
    """Return the command's result, or the error's type and the revision of a conflict."""
    name, arguments = command
    try:
        if isinstance(store, Model):
            return getattr(store, name)(**arguments)
        if name == "write":
            with store.batch(if_revisions=arguments["if_revisions"]) as b:
                for key, value in arguments["changes"]:
                    if value is None:
                        del b[key]
                    else:
                        b[key] = value
            return b.revision
        if name == "transact":
            return store.transact(
                lambda t: [x for act in arguments["acts"] for x in apply_act(t, *act)]
            )
        given = getattr(store, name)(**arguments)
        return list(given) if name == "items" else given
    except Error as error:
        return refusal(error)


def apply_act(t: Any, name: str, key: bytes, *value: bytes) -> list[Any]:
    if name == "get":
        return [t.get(key)]
    if name == "items":
        return [list(t.items(key))]
    if value:
        t[key] = value[0]
    else:
        del t[key]
    return []


async def perform_async(store: Any, command: Command) -> Any:
    """Like `perform`, for an Engine or an AsyncClient."""
    name, arguments = command
    try:
        if name == "write":
            async with store.batch(if_revisions=arguments["if_revisions"]) as b:
                for key, value in arguments["changes"]:
                    if value is None:
                        del b[key]
                    else:
                        b[key] = value
            return b.revision
        if name == "transact":

            async def function(t: Any) -> list[Any]:
                return [
                    await t.get(key) if name == "get" else await t.items(key)
                    for name, key, *value in arguments["acts"]
                    if name in ("get", "items") or apply_act(t, name, key, *value)
                ]

            return await store.transact(function)
        if name == "items":
            return [item async for item in store.items(**arguments)]
        return await getattr(store, name)(**arguments)
    except Error as error:
        return refusal(error)


def refusal(error: Error) -> tuple[type[Error], int]:
    assert not error.outcome or OUTCOMES[error.outcome].data is not Data.UNKNOWN
    return type(error), getattr(error, "revision", 0)


# ------------------------------------------------------------------------------------- generation
KEYS = [
    b"a",
    b"a\0",
    b"a/",
    b"a/1",
    b"a/2",
    b"a/\xff",
    b"a0",
    b"b",
    b"b/1",
    "\xfc".encode(),
    b"\xc3",
    b"\xff",
    b"\xff\xff",
    b"n/1",
    b"n/2",
    b"n/3",
]
BOUNDS = [b"", b"a", b"a/", b"a0", b"b", b"n/", b"n/2", b"z", b"\xff", b"\xff\xff"]
VALUES = [
    b"",
    b"0",
    b"1",
    b"-7",
    b" 12\n",
    b"+3",
    b"x",
    b"1x",
    b"\xff",
    b"9223372036854775807",
    b"-9223372036854775808",
    b"9223372036854775808",
    b"v" * 100,
]
NUMBERS = [1, 1, 1, -1, 0, 5, 2**63 - 1, -(2**63)]
NAMES = {
    "put": 12,
    "delete": 5,
    "add": 5,
    "write": 3,
    "delete_range": 2,
    "txn": 12,
    "transact": 3,
    "get": 2,
    "entry": 2,
    "items": 2,
    "count": 1,
}
STEPS = {
    "put": 6,
    "delete": 3,
    "add": 3,
    "get": 2,
    "entry": 1,
    "items": 2,
    "keys": 1,
    "count": 1,
    "delete_range": 1,
    "touch": 1,
    "txn": 2,
}


class Generator:
    """Draws commands from the model's current state, so that many of their conditions hold."""

    def __init__(self, rng: random.Random, model: Model) -> None:
        self.rng, self.model = rng, model

    def command(self) -> Command:
        rng = self.rng
        (name,) = rng.choices(list(NAMES), NAMES.values())
        arguments: dict[str, Any]
        if name == "txn":
            return Command(name, self.branches(nested=False))
        if name == "transact":
            return Command(name, {"acts": [self.act() for _ in range(rng.randint(0, 5))]})
        if name == "write":
            return Command(
                name,
                {
                    "changes": [
                        (self.key(), rng.choice([None, self.value()]))
                        for _ in range(rng.randint(0, 4))
                    ],
                    "if_revisions": rng.choice(
                        [None, {}, {key: self.seen(key, "revision") for key in rng.sample(KEYS, 2)}]
                    ),
                },
            )
        if name in ("items", "count"):
            arguments = self.range(fit=False)
            if name == "count":
                arguments.pop("reverse", None)
            return Command(name, arguments)
        if name == "delete_range":
            return Command(name, self.clear())
        arguments = {"key": self.key()}
        if name == "add":
            arguments["n"] = rng.choice(NUMBERS)
        if name == "put":
            arguments["value"] = self.value()
        if name in ("put", "delete") and rng.random() < 0.4:
            arguments["if_revision"] = self.seen(arguments["key"], "revision")
        return Command(name, arguments)

    def key(self) -> bytes:
        return self.rng.choice(KEYS)

    def value(self) -> bytes:
        if self.rng.random() < 0.7:
            return self.rng.choice(VALUES)
        return b"%d" % self.rng.randrange(99)

    def seen(self, key: bytes, what: str) -> Any:
        """Return a field of the key, usually with its actual value."""
        item = self.model.store.get(key, MISSING)
        if self.rng.random() < 0.8:
            return getattr(item, what)
        return (
            self.value()
            if what == "value"
            else max(0, getattr(item, what) + self.rng.choice([-1, 1, 2]))
        )

    def act(self) -> tuple[Any, ...]:
        return self.rng.choice(
            [
                ("get", self.key()),
                ("items", self.rng.choice(BOUNDS)),
                ("put", self.key(), self.value()),
                ("delete", self.key()),
            ]
        )

    def range(self, fit: bool = True) -> dict[str, Any]:
        """Return random range arguments. With `fit`, the bounds are almost always valid."""
        rng = self.rng
        while True:
            found: dict[str, Any] = {
                name: rng.choice(BOUNDS)
                for name in ("prefix", "start", "end")
                if rng.random() < 0.4
            }
            try:
                bounds_of(found)
            except RequestError:
                if fit and rng.random() < 0.98:
                    continue
            if rng.random() < 0.3:
                found["limit"] = rng.choice([1, 2, 7])
            if rng.random() < 0.3:
                found["reverse"] = rng.random() < 0.8
            return found

    def clear(self) -> dict[str, Any]:
        while True:
            found = self.range()
            found.pop("reverse", None)
            if found.get("end") == b"":  # which only a read accepts
                del found["end"]
            if found.get("prefix") or found.get("start") or found.get("end"):
                return found

    def branches(self, nested: bool) -> dict[str, Any]:
        rng = self.rng
        return {
            "compare": [self.comparison() for _ in range(rng.choice([0, 1, 1, 2, 3]))],
            "then": [self.step(nested) for _ in range(rng.choice([0, 1, 2, 3, 5]))],
            "otherwise": [self.step(nested) for _ in range(rng.choice([0, 1, 2]))],
        }

    def comparison(self) -> dict[str, Any]:
        rng = self.rng
        if rng.random() < 0.6:
            key = self.key()
            what = rng.choice(["value", "revision", "created", "version", "exists", "lease"])
            if what == "exists":
                return {"key": key, what: (key in self.model.store) == (rng.random() < 0.8)}
            found = 0 if what == "lease" else self.seen(key, what)
            return {"key": key, what: self.related(found)}
        bounds = self.range()
        bounds.pop("limit", None)
        bounds.pop("reverse", None)
        keys = []
        with contextlib.suppress(RequestError):
            keys = [self.model.store[key] for key in self.model.between(bounds_of(bounds))]
        what = rng.choice(["count", "newest", "oldest", "exists", "value", "revision", "version"])
        if what == "exists":
            return {**bounds, what: bool(keys) == (rng.random() < 0.8)}
        found = {
            "count": len(keys),
            "newest": max((item.revision for item in keys), default=0),
            "oldest": min((item.created for item in keys), default=0),
            "value": b"x",
            "revision": self.model.revision // 2,
            "version": 1,
        }[what]
        return {**bounds, what: self.related(found)}

    def related(self, found: Any) -> Any:
        if self.rng.random() < 0.5:
            return found
        return {self.rng.choice(["=", "!=", ">", "<"]): found}

    def step(self, nested: bool) -> Step:
        rng = self.rng
        (name,) = rng.choices(list(STEPS), STEPS.values())
        if name == "txn":
            return self.step(nested) if nested else {name: self.branches(nested=True)}
        if name == "delete_range":
            return {name: self.clear()}
        if name in ("items", "keys", "count"):
            fields = self.range()
            if name == "count":
                fields.pop("limit", None)
                fields.pop("reverse", None)
            return {name: fields}
        fields = {"key": self.key()}
        if name == "put":
            fields["value"] = self.value()
        elif name == "add" and rng.random() < 0.7:
            fields["n"] = rng.choice(NUMBERS)
        return {name: fields}


def main() -> None:
    """Compare a Store with the model on random commands, with occasional restarts and snapshots."""
    parser = argparse.ArgumentParser("python -m tests.model", description=main.__doc__)
    parser.add_argument("--commands", type=int, default=1_000_000)
    parser.add_argument("--seed", type=int, default=1)
    a = parser.parse_args()
    model, counted, began = Model(), Counter[str](), time.monotonic()
    generator = Generator(random.Random(a.seed), model)
    with tempfile.TemporaryDirectory() as folder:
        done = 0
        while done < a.commands:
            with dengine.open(f"{folder}/s", strategy="MemFirst") as store:
                for _ in range(min(LIFE, a.commands - done)):
                    command = generator.command()
                    expected = perform(model, command)
                    found = perform(store, command)
                    if found != expected or store.revision != model.revision:
                        sys.exit(f"{command}\nreturned {found}\nexpected {expected}")
                    counted[command.name] += 1
                    counted["refused"] += type(found) is tuple and isinstance(found[0], type)
                    done += 1
                if dict(store.items()) != model.get_all():
                    sys.exit("the store's contents differ from the model")
                if generator.rng.random() < 0.5:
                    store.snapshot()
    print_result(
        {
            "seed": a.seed,
            "commands": done,
            "lives": -(-done // LIFE),
            "seconds": round(time.monotonic() - began),
            "differences": 0,
            "calls": dict(sorted(counted.items())),
        },
    )


if __name__ == "__main__":
    main()

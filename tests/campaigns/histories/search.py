"""Checks the linearizability of single keys by search, as a cross-check of `witness`.

`witness` trusts the revisions in the responses. This check uses them only to resolve which value a
condition refers to. It translates each operation into a condition and an effect on a register, and
`_search` looks for a linearization. Eventual reads are ignored. Keys are independent and searched
separately, and each should have at most 10 concurrent clients and 1,000 operations. A search that
exceeds its budget returns `unknown`, which callers must treat as a failure.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Literal

from tests.campaigns.histories.history import ANY, Operation

try:
    from tests.campaigns.histories._search import Search
except ImportError as error:  # pragma: no cover
    raise ImportError(
        "build it first: DENGINE_TESTS=1 python setup.py build_ext --inplace"
    ) from error

BUDGET = 5_000_000  # configurations; about a second
ALWAYS, IS, NOT = 0, 1, 2
KEEP = 0xFFFFFFFF
MISSING, UNSEEN, FIRST = 0, 1, 2  # states; those from FIRST on are values
REFUTED = {IS: NOT, NOT: IS, ALWAYS: ALWAYS}


@dataclass(frozen=True)
class Verdict:
    result: Literal["linearizable", "violation", "unknown"]
    steps: int = 0
    what: str = ""
    operation: Operation | None = None

    @property
    def good(self) -> bool:
        return self.result == "linearizable"

    def __str__(self) -> str:
        result = f"\n  {self.operation}" if self.operation else ""
        return f"{self.result} after {self.steps} steps {self.what}{result}"


def by_key(operations: Iterable[Operation]) -> dict[str, list[Operation]]:
    keys: dict[str, list[Operation]] = defaultdict(list)
    for op in operations:
        keys[op.key].append(op)
    return keys


def search_all(operations: Iterable[Operation], budget: int = BUDGET) -> Verdict:
    """Search every key. Return the first failing verdict, or else the last verdict."""
    verdict = Verdict("linearizable")
    for key in by_key(operations).values():
        verdict = search(key, budget)
        if not verdict.good:
            break
    return verdict


def search(operations: Sequence[Operation], budget: int = BUDGET) -> Verdict:
    """Check whether one key's operations are linearizable."""
    key = Key(operations)
    engine, slots = Search(), {}
    for _, is_return, i in sorted(key.events):
        op = operations[i]
        if is_return:
            found = engine.ret(slots.pop(i), budget)
            if found < 0:
                return Verdict("unknown", engine.steps, "steps exceed the budget", op)
            if not found:
                states = ", ".join(map(key.name, engine.states()))
                return Verdict(
                    "violation", engine.steps, f"no order explains this, from {states}", op
                )
        elif i in key.optional:
            if key.is_idle(op):
                continue
            if not engine.maybe(*key.translate(op)):
                return Verdict("unknown", engine.steps, "too many unknown outcomes", op)
        else:
            slots[i] = engine.call(*key.translate(op))
            if slots[i] < 0:
                return Verdict("unknown", engine.steps, "too many operations at once", op)
    return Verdict("linearizable", engine.steps)


class Key:
    """The operations of one key as calls and returns, conditions and effects."""

    def __init__(self, operations: Sequence[Operation]) -> None:
        read = [
            (i, op)
            for i, op in enumerate(operations)
            if op.outcome != "refused" and not (op.kind == "get" and op.outcome == "unknown")
        ]
        sent = [(i, op) for i, op in read if op.policy != "eventual"]
        self.values: dict[int, str] = {}  # by the revision that conditions name
        for _, op in read:
            if op.value is not None and op.outcome == "ok":
                self.values.setdefault(op.mod or op.revision, op.value)
        self.shown = self.when_shown([op for _, op in read])
        named = [self.values.get(op.expect or 0) for _, op in sent]
        named += [op.value for _, op in sent if op.kind == "get"]
        self.states = {
            v: i for i, v in enumerate(dict.fromkeys(v for v in named if v is not None), FIRST)
        }
        self.optional: set[int] = set()
        self.events: list[tuple[int, bool, int]] = []
        for i, op in sent:
            end: int | None = op.end
            if op.outcome == "unknown":
                end = self.shown.get(op.value or "")
            self.events.append((op.start, False, i))
            if end is None:
                self.optional.add(i)
            else:
                self.events.append((max(end, op.start), True, i))
        self.unseen = {operations[i].value for i in self.optional} - {None}

    def when_shown(self, operations: Sequence[Operation]) -> dict[str, int]:
        """Return the time by which each value is known to have been written.

        That is the end of the first operation that depends on it. If the value of a
        compare-and-swap with an unknown outcome was observed, so was the value it expected.
        """
        shown: dict[str, int] = {}
        swaps = {op.value: op for op in operations if op.kind == "cas" and op.outcome == "unknown"}
        for op in operations:
            value, end = op.value, op.end
            if op.outcome != "ok":
                continue
            if op.kind != "get":
                value = self.values.get(op.expect or 0)
            while value is not None and end < shown.get(value, end + 1):
                shown[value] = end
                value = self.values.get(swaps[value].expect or 0) if value in swaps else None
        return shown

    def translate(self, op: Operation) -> tuple[int, int, int]:
        """Return the operation as (condition, operand, effect)."""
        if op.kind == "get":
            return IS, self.states[op.value] if op.value is not None else MISSING, KEEP
        effect = MISSING
        if op.kind != "delete":
            assert op.value is not None
            effect = self.states.get(op.value, UNSEEN)
        condition, operand = ALWAYS, 0
        if op.expect == ANY:
            condition, operand = NOT, MISSING
        elif op.expect == 0:
            condition, operand = IS, MISSING
        elif op.expect is not None:
            condition, operand = self.named(op)
        elif op.kind == "delete" and op.outcome == "ok":
            condition, operand = NOT, MISSING
        if op.outcome == "missing":
            return IS, MISSING, KEEP
        if op.outcome == "conflict":
            return REFUTED[condition], operand, KEEP
        return condition, operand, effect

    def is_idle(self, op: Operation) -> bool:
        """Return whether `op` expects a value that was never observed, so it can be ignored."""
        value = self.values.get(op.expect or 0)
        return value in self.unseen

    def named(self, op: Operation) -> tuple[int, int]:
        """Return the condition that the key is at revision `op.expect`.

        If that revision was seen only in a conflict, its value is unknown. The condition then
        weakens to "the key exists", or to no condition if `op` itself is a conflict.
        """
        value = self.values.get(op.expect or 0)
        if value is not None:
            return IS, self.states[value]
        return (ALWAYS, 0) if op.outcome == "conflict" else (NOT, MISSING)

    def name(self, state: int) -> str:
        """Return a readable name for a state."""
        fixed = {MISSING: "missing", UNSEEN: "an unobserved value"}
        return fixed.get(state) or next(v for v, s in self.states.items() if s == state)

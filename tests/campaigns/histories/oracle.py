"""Brute-force linearizability oracles for tiny histories, independent of the checkers.

`store_explains` checks the whole store with revisions and eventual reads. `register_explains`
checks one key without revisions.
"""

from collections.abc import Iterator, Mapping, Sequence

from tests.campaigns.histories.history import ANY, Operation

State = Mapping[str, tuple[str, int]]  # key -> value, mod_revision


def store_explains(operations: Sequence[Operation]) -> bool:
    """Return whether some order of the operations explains all responses, from an empty store."""
    return _store_order(_executed(operations), {}, 0)


def _executed(operations: Sequence[Operation]) -> list[Operation]:
    return [
        op
        for op in operations
        if op.outcome != "refused" and not (op.kind == "get" and op.outcome == "unknown")
    ]


def _before(a: Operation, b: Operation) -> bool:
    """Return whether `a` must precede `b`. Eventual reads are ordered only within a node's life."""
    if a.outcome == "unknown" or a.end >= b.start:
        return False
    return b.policy != "eventual" or (a.node, a.life) == (b.node, b.life)


def _next(left: Sequence[Operation]) -> Iterator[tuple[Operation, list[Operation]]]:
    for i, op in enumerate(left):
        if not any(_before(other, op) for other in left if other is not op):
            yield op, [*left[:i], *left[i + 1 :]]


def _store_order(left: Sequence[Operation], state: State, revision: int) -> bool:
    if all(op.outcome == "unknown" for op in left):
        return True
    for op, rest in _next(left):
        after = _store_step(op, state, revision)
        if after and _store_order(rest, *after):
            return True
    return False


def _store_step(op: Operation, state: State, revision: int) -> tuple[State, int] | None:
    """Return the state and revision after `op`, or None if its response does not match."""
    value, mod = state.get(op.key, (None, 0))
    if op.kind == "get":
        result = (op.value, op.mod, op.revision, op.outcome)
        right = (value, mod, revision, "ok" if mod else "missing")
        return (state, revision) if result == right else None
    held = op.expect is None or op.expect == mod or (op.expect == ANY and mod > 0)
    if not held:
        outcome, result, right = "conflict", op.mod, mod
    elif op.kind == "delete" and not mod:
        outcome, result, right = "missing", op.revision, revision
    else:
        outcome, result, right = "ok", op.revision, revision + 1
    if op.outcome == "unknown":
        if outcome != "ok":
            return None  # without an effect, it is as if it never ran
    elif (op.outcome, result) != (outcome, right):
        return None
    if outcome != "ok":
        return state, revision
    changed = {**state}
    if op.kind == "delete":
        del changed[op.key]
    else:
        assert op.value is not None
        changed[op.key] = op.value, revision + 1
    return changed, revision + 1


# ---------------------------------------------------------------- one key, revisions hidden
def register_explains(operations: Sequence[Operation], values: Mapping[int, str]) -> bool:
    """Return whether some order of one key's operations explains all responses.

    `values` maps the revisions in conditions to their values.
    """
    sent = [op for op in _executed(operations) if op.policy != "eventual"]
    return _register_order(sent, None, values)


def _register_order(
    left: Sequence[Operation], state: str | None, values: Mapping[int, str]
) -> bool:
    if all(op.outcome == "unknown" for op in left):
        return True
    for op, rest in _next(left):
        if op.kind == "get":
            if op.value == state and _register_order(rest, state, values):
                return True
            continue
        if not _register_answers(op, state, values):
            continue
        after = state
        if op.outcome in ("ok", "unknown"):
            after = None if op.kind == "delete" else op.value
        if _register_order(rest, after, values):
            return True
    return False


def _register_answers(op: Operation, state: str | None, values: Mapping[int, str]) -> bool:
    """Return whether the outcome is possible in `state`, treating unknown as taking effect."""
    if op.outcome == "missing":
        return state is None
    if op.expect is None:
        return op.kind == "put" or state is not None or op.outcome == "unknown"
    if op.expect == 0:
        held = state is None
    elif op.expect == ANY:
        held = state is not None
    elif op.expect in values:
        held = state == values[op.expect]
    elif op.outcome == "conflict":
        return True  # the expected value is unknown
    else:
        held = state is not None
    return held != (op.outcome == "conflict")

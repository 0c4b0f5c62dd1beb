"""A reference model that computes the expected watch events from a sequence of writes."""

from __future__ import annotations

import random
from typing import Any

from dengine import Change, Event

LETTERS = "ab/\xff"


class Model:
    """Every past state of a store, indexed by revision."""

    def __init__(self) -> None:
        self.states: list[dict[bytes, bytes]] = [{}]
        self.touched: list[list[bytes]] = [[]]  # keys in the order of their first change

    @property
    def revision(self) -> int:
        return len(self.states) - 1

    def change(self, rng: random.Random) -> list[tuple[bytes, bytes | None]]:
        """Apply and return a random batch. A batch that changes nothing takes no revision."""
        changes = [
            (key_of(rng), rng.choice([None, b"", b"v" * rng.randrange(99)]))
            for _ in range(rng.choice([1, 1, 1, 3, 30]))
        ]
        state, touched = dict(self.states[-1]), dict[bytes, None]()
        for key, value in changes:
            if value is not None:
                state[key] = value
            elif state.pop(key, None) is None:
                continue
            touched[key] = None
        if touched:
            self.states.append(state)
            self.touched.append([*touched])
        return changes


def key_of(rng: random.Random) -> bytes:
    return "".join(rng.choices(LETTERS, k=rng.randrange(1, 4))).encode()


def arguments(rng: random.Random) -> dict[str, Any]:
    """Return random arguments for `watch`."""
    params: dict[str, Any] = {"previous": rng.random() < 0.5}
    if rng.random() < 0.3:
        return {**params, "key": key_of(rng)}
    for name in ("prefix", "start", "end"):
        if rng.random() < 0.4:
            params[name] = key_of(rng)[: rng.randrange(4)]
    return params


def fitting(
    model: Model,
    since: int,
    previous: bool = False,
    key: bytes | None = None,
    prefix: bytes = b"",
    start: bytes = b"",
    end: bytes = b"",
) -> list[Event]:
    """Return the events that a watch with these arguments should deliver after `since`."""
    events = []
    for revision in range(since + 1, model.revision + 1):
        before, after = model.states[revision - 1 : revision + 1]
        changes = tuple(
            Change(k, after.get(k), revision, before.get(k) if previous else None)
            for k in model.touched[revision]
            if (
                k == key
                if key is not None
                else k.startswith(prefix) and k >= start and (not end or k < end)
            )
            and (k in before or k in after)
        )
        if changes:
            events.append(Event(revision, changes))
    return events

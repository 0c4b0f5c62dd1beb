"""A reference model of range reads on a dict, and random ranges whose bounds hit its keys."""

from __future__ import annotations

import random
from typing import Any

Pairs = list[tuple[bytes, bytes]]

# Keys built from these are often prefixes of each other, and include 0x00, 0xff and invalid UTF-8.
PARTS = [b"a", b"b", b"/", b"\0", b"\xff", "ü".encode(), b"\xc3"]


def key(rng: random.Random) -> bytes:
    return b"".join(rng.choices(PARTS, k=rng.randint(1, 4)))


def content(rng: random.Random, keys: int = 200) -> dict[bytes, bytes]:
    return {key(rng): rng.randbytes(rng.choice([0, 1, 9])) for _ in range(keys)}


def arguments(rng: random.Random) -> dict[str, Any]:
    """Return random arguments for `items`. Each is often omitted."""
    found: dict[str, Any] = {
        name: key(rng) for name in ("prefix", "start", "end") if rng.random() < 0.4
    }
    if rng.random() < 0.4:
        found["limit"] = rng.choice([0, 1, 2, 7, 1000])
    if rng.random() < 0.5:
        found["reverse"] = rng.random() < 0.8
    return found


def select(
    of: dict[bytes, bytes],
    prefix: bytes = b"",
    start: bytes = b"",
    end: bytes = b"",
    limit: int | None = None,
    reverse: bool = False,
) -> Pairs:
    """Return the expected result of `items`."""
    found = [
        (key, value)
        for key, value in of.items()
        if key.startswith(prefix) and key >= start and (not end or key < end)
    ]
    return sorted(found, reverse=reverse)[:limit]


def after(page: Any, params: dict[str, Any]) -> dict[str, Any]:
    """Return the arguments that fetch the next page."""
    return {**params, "end" if params.get("reverse") else "start": page}

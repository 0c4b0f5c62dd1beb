"""What a range of a dict is, in plain Python, and ranges at random whose bounds meet its keys."""
from __future__ import annotations

import random
from typing import Any

Pairs = list[tuple[bytes, bytes]]

# Keys that meet: prefixes of each other, the lowest and the highest bytes, text and none.
PARTS = [b"a", b"b", b"/", b"\0", b"\xff", "ü".encode(), b"\xc3"]


def key(rng: random.Random) -> bytes:
    return b"".join(rng.choices(PARTS, k=rng.randint(1, 4)))


def content(rng: random.Random, keys: int = 200) -> dict[bytes, bytes]:
    return {key(rng): rng.randbytes(rng.choice([0, 1, 9])) for _ in range(keys)}


def arguments(rng: random.Random) -> dict[str, Any]:
    """Of `items`, each of them often left out."""
    found: dict[str, Any] = {name: key(rng) for name in ("prefix", "start", "end")
                             if rng.random() < 0.4}
    if rng.random() < 0.4:
        found["limit"] = rng.choice([0, 1, 2, 7, 1000])
    if rng.random() < 0.5:
        found["reverse"] = rng.random() < 0.8
    return found


def select(of: dict[bytes, bytes], prefix: bytes = b"", start: bytes = b"", end: bytes = b"",
           limit: int | None = None, reverse: bool = False) -> Pairs:
    """What `items` has to give."""
    found = [(key, value) for key, value in of.items()
             if key.startswith(prefix) and key >= start and (not end or key < end)]
    return sorted(found, reverse=reverse)[:limit]


def after(page: Any, asked: dict[str, Any]) -> dict[str, Any]:
    """The arguments of the next page."""
    return {**asked, "end" if asked.get("reverse") else "start": page}

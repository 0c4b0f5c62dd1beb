"""What the backends have in common."""
from __future__ import annotations

import struct
from functools import cache
from typing import Any
from urllib.parse import quote

from dengine._connect import Url, connect, parse

# Returns this process's store or client for a URL, which stays open until the process exits.
store_at: Any = cache(connect)


class Backend:
    """Checks its URL at once, but connects on first use, as frameworks are set up on import."""

    def __init__(self, url: Url) -> None:
        parse(url)
        self.url = url

    @property
    def store(self) -> Any:
        return store_at(self.url)


def segment(name: str) -> str:
    """Return a part of a prefix. No two names give prefixes of which one contains the other."""
    return quote(name, safe="") + "/"


def sortable(number: float) -> str:
    """Return 16 characters that sort as the numbers do."""
    bits: int = struct.unpack(">Q", struct.pack(">d", number + 0.0))[0]  # -0.0 + 0.0 is 0.0
    return f"{bits ^ (2**64 - 1 if bits >> 63 else 2**63):016x}"


def unchanged(key: str, value: bytes | None) -> dict[str, Any]:
    """Return the comparison that holds if a key still has the value that `get` returned."""
    return {"key": key, "exists": False} if value is None else {"key": key, "value": value}

"""Argument validation shared by Store, Engine, Client and AsyncClient.

Only the compiled hot paths (single-key reads and writes, transactions) do their own checks.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Mapping
from datetime import timedelta
from operator import index
from reprlib import repr as shortened
from typing import Any, Protocol, TypeVar, cast, get_args

from dengine._model.types import Bytes, Consistency
from dengine.errors import ArgumentError, RequestError, RevisionError, TooLargeError

CONSISTENCIES = get_args(Consistency)
MIN_TTL_S = 1.0  # of a lease that is kept alive
MAX_TTL_S = 1e9
MAX_KEYS = 10_000  # in `get_many`, as in a transaction
NO_DEFAULT: Any = object()  # stands in for a value of any type
Duration = float | timedelta  # a number is in seconds
# prefix, start, end, limit, reverse, skip_locks
RangeArguments = tuple[bytes, bytes, bytes, int | None, bool, bool]
T = TypeVar("T")


class HeldLease(Protocol):
    """A Lease or an AsyncLease."""

    @property
    def id(self) -> int: ...


class HeldLock(Protocol):
    """A Lock or an AsyncLock."""

    @property
    def fence(self) -> tuple[bytes, int]: ...


LeaseOrId = HeldLease | int
Fence = HeldLock | tuple[Bytes, int]  # the pair is a lock's name and fencing token


def as_bytes(data: object) -> bytes:
    """Return a key or value as bytes. Raise TypeError if it is neither bytes-like nor str."""
    if type(data) is bytes:
        return data
    if isinstance(data, str):
        return data.encode()
    if isinstance(data, (bytes, bytearray, memoryview)):
        return bytes(data)
    raise TypeError(
        f"keys and values must be bytes or str, not {type(data).__name__}; use str() "
        "for a number, tobytes() for an array, or a typed view for other objects"
    )


def check_key(key: Bytes) -> bytes:
    """Return a key as bytes. Raise TooLargeError if it is empty, as the core does."""
    name = as_bytes(key)
    if not name:
        raise TooLargeError("key must not be empty")
    return name


def check_key_list(keys: Iterable[T]) -> Iterable[T]:
    """Raise TypeError for a single key, which would be taken for a list of its characters."""
    if isinstance(keys, (str, bytes, bytearray, memoryview)):
        raise TypeError("expected a list of keys, not a single key")
    return keys


def check_keys(keys: Iterable[Bytes]) -> list[bytes]:
    """Return the keys of `get_many` as bytes, or raise TypeError or TooLargeError."""
    names = [
        (key if type(key) is bytes else type(key) is str and key.encode()) or check_key(key)
        for key in check_key_list(keys)
    ]
    if len(names) > MAX_KEYS:
        raise TooLargeError(f"cannot read {len(names)} keys at once, the limit is {MAX_KEYS}")
    return names


def pairs_of(source: Any) -> Iterable[tuple[Any, Any]]:
    """Return the keys and values that `dict.update` would take from `source`."""
    if isinstance(source, Mapping) or hasattr(type(source), "_iterate"):  # a client is no Mapping
        return source.items()  # type: ignore[no-any-return]  # of one revision, if it is a store
    if hasattr(source, "keys"):
        return ((key, source[key]) for key in source.keys())  # noqa: SIM118 - a row iterates values
    return cast("Iterable[tuple[Any, Any]]", source)


def seconds(duration: T | timedelta) -> T | float:
    """Convert a timedelta to seconds. Other values are left for the caller to check."""
    return duration.total_seconds() if isinstance(duration, timedelta) else duration


def check_consistency(consistency: str | None) -> None:
    """Raise ArgumentError for an unknown consistency."""
    if consistency and consistency not in CONSISTENCIES:
        raise ArgumentError(
            f"consistency must be one of {', '.join(CONSISTENCIES)}, not {consistency!r}"
        )


def check_timeout(timeout: float) -> float:
    """Return the timeout of a request. Raise ArgumentError if it is NaN."""
    if timeout != timeout:
        raise ArgumentError(f"timeout must be a number of seconds, not {timeout}")
    return timeout


def check_ttl(ttl: Duration) -> float:
    """Return the TTL of a lease. Raise RequestError if it is not a number in the allowed range."""
    ttl = seconds(ttl)
    if (
        isinstance(ttl, bool)
        or not isinstance(ttl, (int, float))
        or not MIN_TTL_S <= ttl <= MAX_TTL_S
    ):
        raise RequestError(
            f"the ttl must be a number of seconds from {MIN_TTL_S:g} to "
            f"{MAX_TTL_S:.0f}, not {ttl!r}"
        )
    return ttl


def check_revision(if_revision: int) -> int:
    """Return the revision of a condition as an int. Raise RevisionError if it is out of range."""
    revision = int(if_revision)
    if not 0 <= revision < 1 << 63:
        raise RevisionError(
            f"if_revision={revision} is out of range; pass the key's revision, or "
            "0 if the key must not exist"
        )
    return revision


def check_fence(fence: object) -> tuple[bytes, int]:
    """Return the lock name and fencing token of a `fence` argument, or raise RequestError."""
    match getattr(fence, "fence", fence):
        case name, int(token) if token > 0 and not isinstance(token, bool):
            return as_bytes(name), token
    raise RequestError("fence must be a held lock or a (name, token) pair with a positive token")


def check_range(
    prefix: Bytes,
    start: Bytes,
    end: Bytes | None,
    limit: int | None,
    reverse: bool,
    skip_locks: bool = False,
    max_limit: int = sys.maxsize,
) -> RangeArguments:
    """Return the normalized arguments of a range read, or raise TypeError or ArgumentError."""
    if limit is not None and not 0 <= index(limit) <= max_limit:
        raise ArgumentError(f"limit must be None or a number from 0 to {max_limit}, not {limit}")
    return (
        as_bytes(prefix),
        as_bytes(start),
        b"" if end is None else as_bytes(end),
        None if limit is None else index(limit),
        bool(reverse),
        bool(skip_locks),
    )


def check_delete_limit(limit: int | None) -> None:
    """Raise RequestError unless the limit of a range deletion is None or a count."""
    if limit is not None and (not isinstance(limit, int) or limit < 0):
        raise RequestError(f"limit must be a non-negative integer, not {shortened(limit)}")


def check_bounds_to_delete(
    prefix: Bytes | None, start: Bytes | None, end: Bytes | None
) -> tuple[bytes, bytes, bytes]:
    """Return the bounds of a range deletion. Raise RequestError if it would lack one by mistake."""
    head, low, high = (b"" if each is None else as_bytes(each) for each in (prefix, start, end))
    if not (head or low or high):
        raise RequestError(
            "a range without bounds would delete all keys; pass a prefix, start or end"
        )
    if end is not None and not high:
        raise RequestError("end is empty; omit it to delete the keys without an upper bound")
    return head, low, high


def check_increment(n: int) -> int:
    """Return the argument of `add` as an int, or raise RequestError."""
    if isinstance(n, bool) or not hasattr(n, "__index__") or not -(2**63) <= index(n) < 2**63:
        raise RequestError(f"n must be an integer from {-(2**63)} to {2**63 - 1}")
    return index(n)


def is_empty_range(prefix: bytes, start: bytes, end: bytes) -> bool:
    """Return whether no key can satisfy these bounds. Empty bounds are open."""
    return (start > prefix and not start.startswith(prefix)) or (b"" < end <= max(prefix, start))


def check_watch(
    key: object,
    prefix: object,
    start: object,
    end: object,
    since: int | None,
    timeout: float | None,
) -> None:
    """Raise ArgumentError or TypeError for invalid arguments of `watch`."""
    if key is not None and (prefix, start, end) != (None, None, None):
        raise ArgumentError("watch either a key or a range (prefix, start, end), not both")
    if key is not None and not key:
        raise ArgumentError("key must not be empty; omit it to watch all keys")
    if since is not None and not 0 <= index(since) < 1 << 64:
        raise RevisionError(f"since must be a revision, 0 or greater, not {since}")
    if timeout is not None and not timeout >= 0:
        raise ArgumentError(
            f"timeout must be None or a number of seconds, 0 or greater, not {timeout!r}"
        )

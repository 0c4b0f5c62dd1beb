"""What a watch may be asked for. Clients have watches too, so this loads only the errors."""
from __future__ import annotations

from operator import index

from dengine.errors import ArgumentError, RevisionError


def check_watch(key: object, prefix: object, start: object, end: object, since: int | None,
                timeout: float | None) -> None:
    """Raises ArgumentError, and TypeError for a `since` or `timeout` that is no number."""
    if key is not None and (prefix, start, end) != (None, None, None):
        raise ArgumentError("a watch is for one key, or for a range of prefix, start and end: give "
                            "either")
    if key is not None and not key:
        raise ArgumentError("the key is empty: a key has 1 byte or more; without one, all are "
                            "watched")
    if since is not None and not 0 <= index(since) < 1 << 64:
        raise RevisionError(f"since is a revision, 0 or more, not {since}")
    if timeout is not None and not timeout >= 0:
        raise ArgumentError(f"timeout is a number of seconds, 0 or more, or None, not {timeout!r}")

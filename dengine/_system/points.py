"""Points in a store's past, as people write them: a revision or a time."""

from __future__ import annotations

import re
from contextlib import suppress
from datetime import UTC, timedelta

from dengine._system.unpatched import date, datetime
from dengine.errors import ArgumentError

Point = int | datetime  # a time has an offset
UNITS = {"s": "seconds", "m": "minutes", "h": "hours", "d": "days"}
FORMS = "use a revision, or a time such as 13:59, 2027-01-09T13:59+01:00 or '10m ago'"


def point_of(given: int | str | datetime) -> Point:
    """Return a revision, or a time with its offset. Raise ArgumentError."""
    if isinstance(given, str):
        given = parsed(given.strip())
    if isinstance(given, datetime):
        try:
            return given if given.utcoffset() is not None else local(given)
        except (OverflowError, OSError, ValueError) as error:
            if isinstance(error, ArgumentError):
                raise
    elif type(given) is int and 0 <= given < 2**63:
        return given
    raise ArgumentError(f"that is not a point in the past; {FORMS}")


def parsed(text: str) -> int | datetime:
    with suppress(ValueError, OverflowError):
        if re.fullmatch("[0-9]+", text):
            return int(text)
        if ago := re.fullmatch(r"([0-9.]+) ?([smhd]) ago", text):
            return datetime.now(UTC) - timedelta(**{UNITS[ago[2]]: float(ago[1])})
        if clock := re.match("([0-9]{1,2})(:.*)", text):
            timed = datetime.fromisoformat(f"{date.today()}T{clock[1]:0>2}{clock[2]}")
            return datetime.combine(datetime.now(timed.tzinfo), timed.timetz())  # today, there
        return datetime.fromisoformat(text)
    raise ArgumentError(f"{text!r:.60} is not a point in the past; {FORMS}")


def local(naive: datetime) -> datetime:
    """Give a local time its offset, unless a change of daylight saving time makes that unclear."""
    first, second = sorted(naive.replace(fold=fold).timestamp() for fold in (0, 1))
    if first == second:
        return naive.astimezone()
    what = "occurred twice" if datetime.fromtimestamp(first) == naive else "was skipped"
    raise ArgumentError(
        f"the local time {naive} {what} when the clocks changed; use {shown(first * 1000)} or "
        f"{shown(second * 1000)}"
    )


def shown(time_ms: float) -> str:
    """Return a time in the local zone, in a form that `point_of` reads."""
    return datetime.fromtimestamp(time_ms // 1000, UTC).astimezone().isoformat()

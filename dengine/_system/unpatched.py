"""What an application's tests patch, as it was when dengine was imported.

A module that is first used during such a test would otherwise keep the test's mock for ever, so it
takes these names from here. freezegun also replaces imported names, but puts them back afterwards.
"""

from datetime import date, datetime
from io import open  # noqa: UP029 - the built-in name is also gone when destructors run at exit
from time import monotonic, sleep, time, time_ns

__all__ = ["DATE_TYPES", "date", "datetime", "monotonic", "open", "sleep", "time", "time_ns"]

# `datetime` and `date` for tables and caches, in which freezegun does not put its subclasses back.
DATE_TYPES = {kind.__name__: kind for kind in datetime.__mro__ if kind.__module__ == "datetime"}

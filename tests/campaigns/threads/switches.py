"""Makes rare interleavings of threads frequent, by pausing them where CPython may switch anyway.

That is where a function begins and where one in C returns. On Python 3.11 it is also in each
allocation that starts a garbage collection, even in compiled code, since a finalizer may release
the GIL. A seed repeats the choice of places for long pauses, but not the whole schedule.
"""

import gc
import math
import random
import sys
import threading
import time
import zlib
from collections import Counter
from pathlib import Path
from threading import get_ident
from types import FrameType
from typing import Any

import dengine
from tests.support.interrupts import runs_handlers

PACKAGE = str(Path(dengine.__file__).parent)
SHORT_S = 0.0001, 0.0001, 0.001, 0.003
LONG_S = 0.15  # longer than a Store's tick, and than closing an engine
LONG_SHARE = 25  # one in this many places gets long pauses
MAX_LONG = 15  # at those places, so that together they stay well below every timeout
ATOMIC = {"len", "isinstance", "list.append"}  # once specialized, these calls never switch


def may_switch(frame: FrameType, event: str, function: Any) -> bool:
    """Return whether CPython may switch threads at this event of a profile function."""
    if not runs_handlers(frame, event):
        return False
    if event == "call":  # RESUME 2 and 3, which follow `yield from` and `await`, do not switch
        return frame.f_code.co_code[frame.f_lasti + 1] & 3 < 2
    return function.__qualname__ not in ATOMIC


class Pauses:
    """A place gets about sqrt(visits) short pauses, so that rare paths get their share."""

    def __init__(self, seed: int, only: str = PACKAGE) -> None:
        self.seed = seed
        self.only = only  # the files that are paused begin with this
        self.random = random.Random(seed)
        self.visits: Counter[object] = Counter()
        self.long_pauses = 0
        self.is_on = True
        self.countdowns: dict[int, int] = {}  # by thread: the places before its next long pause

    def at_switches(self) -> None:
        """Pause in this thread, and in those that start later."""
        sys.setswitchinterval(1)  # a switch inside the hook could be at an impossible place
        threading.setprofile(self.on_event)
        sys.setprofile(self.on_event)

    def at_collections(self) -> None:
        """Collect at almost every allocation, and pause as a finalizer might."""
        gc.freeze()
        gc.set_threshold(1, 10, 1 << 30)
        gc.callbacks.append(self.on_collection)

    def stall_soon(self, threads: list[threading.Thread]) -> None:
        """Give each thread a long pause at one of its next places, so that a close overtakes it."""
        self.countdowns = {each.ident: self.random.randrange(1, 10) for each in threads}

    def on_event(self, frame: FrameType, event: str, function: Any) -> None:
        if not self.is_on:
            return
        if frame.f_code.co_filename.startswith(self.only):
            if may_switch(frame, event, function):
                self.pause(frame)
        elif event in ("call", "return") and (caller := frame.f_back) is not None:
            # A function of a library may switch anywhere, so pause before and after it.
            is_plain = frame.f_code.co_filename.endswith(("/threading.py", "/base_events.py"))
            if is_plain and caller.f_code.co_filename.startswith(self.only):
                self.pause(caller, event)

    def on_collection(self, phase: str, _: object) -> None:
        frame = sys._getframe().f_back
        if (
            self.is_on
            and phase == "stop"
            and frame is not None
            and frame.f_code.co_filename != __file__
        ):
            self.pause(frame)

    def pause(self, frame: FrameType, event: str = "") -> None:
        place = frame.f_code.co_qualname, frame.f_lasti, event
        self.visits[place] += 1
        count = self.visits[place]
        is_chosen = zlib.crc32(f"{self.seed}{place}".encode()) % LONG_SHARE == 0
        left = self.countdowns[get_ident()] = self.countdowns.get(get_ident(), 0) - 1
        if left == 0:
            time.sleep(LONG_S)
        elif is_chosen and count in (1, 4, 16) and self.long_pauses < MAX_LONG:
            self.long_pauses += 1
            time.sleep(LONG_S)
        elif self.random.random() * math.sqrt(count) < 0.5:
            time.sleep(self.random.choice(SHORT_S))

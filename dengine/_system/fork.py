"""Work on the state of this moment while the program goes on: a forked process does it.

It has a copy of all memory, which costs no more than the pages that are written meanwhile. It runs
nothing but that work: no thread, no loop, no exit handler. It keeps no file, port or connection of
its parent, which may end and be started again meanwhile.
"""
from __future__ import annotations

import os
import signal
import threading
import traceback
import warnings
from collections.abc import Callable
from contextlib import suppress

WITHIN_S = 600.0                # then the child hangs, and is ended
CHUNK = 1 << 20
SIZE = 8                        # bytes before the result, which say how many it has
FILES = 4096                    # that are closed where nobody tells which are open
FAILED = b"\xff" * SIZE          # in place of them, before a traceback

Done = Callable[[bytes | None, str], object]

# Newer versions of Python warn of locks that another thread held. The child takes none but those of
# the interpreter, which are made anew in it.
warnings.filterwarnings("ignore", "This process .* is multi-threaded", DeprecationWarning, __name__)


class Child:
    """A process that was begun. Its number may be another's once it was waited for."""

    def __init__(self, number: int) -> None:
        self.number = number
        self.over = False
        self.lock = threading.Lock()

    def end(self) -> None:
        with self.lock, suppress(OSError):      # the program may have waited for it
            if not self.over and os.waitid(os.P_PID, self.number, LOOK | os.WNOHANG) is None:
                os.kill(self.number, signal.SIGKILL)

    def wait(self) -> None:
        with suppress(OSError):
            os.waitid(os.P_PID, self.number, LOOK)
        with self.lock, suppress(OSError):
            self.over = True
            os.waitpid(self.number, 0)


LOOK = os.WEXITED | os.WNOWAIT


def fork(work: Callable[[], bytes], done: Done) -> Child:
    """Calls `done` in a thread of its own with what `work` returned in the child; or with None and
    why there is nothing. Raises OSError where there is no memory or no process left."""
    source, target = os.pipe()
    try:
        number = os.fork()
    except OSError:
        os.close(source)
        os.close(target)
        raise
    if number == 0:
        try:
            run(work, target)
        finally:
            os._exit(0)
    os.close(target)
    child = Child(number)
    threading.Thread(target=collect, args=(child, source, done), daemon=True,
                     name="dengine-child").start()
    return child


# ------------------------------------------------------------------------------------ in the child
def run(work: Callable[[], bytes], target: int) -> None:
    try:
        be_alone(target)
        data = work()
        head = len(data).to_bytes(SIZE, "little")
    except BaseException:                       # nobody else hears of it
        head, data = FAILED, traceback.format_exc().encode(errors="replace")
    write(target, head)
    write(target, data)


def be_alone(target: int) -> None:
    """Of all that the parent has open only `target` stays."""
    signal.set_wakeup_fd(-1)
    for each in (signal.SIGINT, signal.SIGTERM):
        signal.signal(each, signal.SIG_DFL)
    nothing = os.open(os.devnull, os.O_RDWR)
    for number in range(3):
        os.dup2(nothing, number)
    try:
        others = [int(name) for name in os.listdir("/proc/self/fd")]
    except OSError:                             # a container may have no /proc
        others = [*range(FILES)]
    for number in others:
        if number > 2 and number != target:
            with suppress(OSError):             # that of the list is closed by now
                os.close(number)


def write(target: int, data: bytes) -> None:
    rest = memoryview(data)
    while rest:
        rest = rest[os.write(target, rest[:CHUNK]):]


# ----------------------------------------------------------------------------------- in the parent
def collect(child: Child, source: int, done: Done) -> None:
    result, why = None, "its process was ended from outside, perhaps for want of memory"
    timer = threading.Timer(WITHIN_S, child.end)
    timer.daemon = True
    timer.start()
    try:
        pieces = []
        with open(source, "rb", buffering=0) as pipe:
            head = pipe.read(SIZE)
            while piece := pipe.read(CHUNK):
                pieces.append(piece)
        data = b"".join(pieces)
        if head == FAILED:
            why = data.decode(errors="replace")
        elif head == len(data).to_bytes(SIZE, "little"):
            result = data
    except (MemoryError, OSError) as error:
        why = f"its result could not be read, {error!r}"
    finally:
        timer.cancel()
        child.wait()
        done(result, why)

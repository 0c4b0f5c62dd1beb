"""Keeps TTLs running while a single node is closed: the setting cluster.count_downtime.

The replicated clock then never pauses, so it stays a constant offset behind the system's clocks.
DIR/clock holds these offsets, which tell the next start what time it is, even after a crash. The
file exists exactly if the store counts downtime.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from dengine import _later as later
from dengine._core.base.digest import hashed
from dengine._core.node import downtime
from dengine._model.interrupts import pass_interrupt
from dengine._model.names import CLOCK_FILE
from dengine._system.backend import PORTABLE, fsync
from dengine._system.directories import printable
from dengine._system.unpatched import open

if TYPE_CHECKING:
    from dengine._core.node.driver import Driver
    from dengine._system.files import Files

log = later.Logger("dengine.storage")

STEP_MS = 20  # a smaller change of an offset may be a delay between reading two clocks
CONTENT = re.compile(rb"(-?\d{1,15}) \1(?: (\w+) (-?\d{1,15}) \3)?\n")  # twice, to reveal damage
OWN = rb"[-\d \n]+([0-9a-f]{16}[-\d \n]*)?\Z"  # tells a damaged file from another program's


class Offsets(NamedTuple):
    """How many ms the system's clocks are ahead of the replicated one."""

    wall_ms: int
    boot: bytes = b""  # the boot in which `boot_ms` is valid
    boot_ms: int = 0


class Downtime:
    """Resumes the clock of a node that has yet to start, and keeps DIR/clock up to date."""

    def __init__(
        self, driver: Driver, files: Files, boot_id: bytes, counts: bool | None, default: bool
    ) -> None:
        """If `counts` is None, keep the store's choice, or take `default` for a new store."""
        self._files = files
        self._boot = boot_clock_id(boot_id)
        self._counts = files.stat(CLOCK_FILE) is not None
        self._saved = saved = read_offsets(files)
        self._warned = False
        is_new = downtime.is_new(driver)
        # Clear the offset that came with the snapshot, since it may be outdated.
        downtime.set_wall_offset(driver, 0)
        if counts is None:
            counts = default if is_new else self._counts
        if saved is None and files.is_foreign(CLOCK_FILE, OWN):
            self._counts = False
            if counts:
                log.warning(
                    "downtime is not counted: %s/%s is damaged or belongs to another "
                    "program; move it away, and open the store with count_downtime",
                    printable(files.path),
                    CLOCK_FILE,
                )
        elif counts:
            self._counts = True
            wall_ms, boot_ms = downtime.system_clocks(driver)
            if saved is None:
                now_ms = 0
            # Within the same boot, use the time since boot, which nobody can set.
            elif saved.boot and saved.boot == self._boot:
                now_ms = boot_ms - saved.boot_ms
            else:
                now_ms = wall_ms - saved.wall_ms
            downtime.resume(driver, max(now_ms, 0))
        # A new store records the choice before its first entry, so that a crash cannot lose it.
        if is_new:
            self.update(driver)

    def update(self, driver: Driver) -> None:
        """Record a step of the wall clock, or that the clock may pause. Call after the replay."""
        try:
            if self._counts:
                self._update(driver)
        except OSError as error:  # a full disk must not keep the store from opening
            pass_interrupt(error)
            if not self._warned:
                self._warned = True
                log.warning(
                    "cannot update the file `%s` (%s); until that succeeds, TTLs may pause "
                    "while the store is closed",
                    CLOCK_FILE,
                    error.strerror,
                )

    def check_file(self) -> None:
        """Have the next update write the file if it was deleted. May raise OSError."""
        if not self._files.stat(CLOCK_FILE):
            self._saved = None

    def _update(self, driver: Driver) -> None:
        if (now_ms := downtime.clock_ms(driver)) is None:
            self._files.remove(CLOCK_FILE)
            self._files.sync()
            self._counts = False
            return
        # Read the system's clocks after the store's, so that a delay between the two can only
        # prolong TTLs.
        wall_ms, boot_ms = downtime.system_clocks(driver)
        now = Offsets(wall_ms - now_ms, self._boot, boot_ms - now_ms)
        saved = self._saved
        downtime.set_wall_offset(driver, now.wall_ms)
        if saved is None or saved.boot != now.boot or abs(saved.wall_ms - now.wall_ms) > STEP_MS:
            self._saved = None
            write_offsets(self._files, now)
            self._saved = now


def boot_clock_id(boot_id: bytes) -> bytes:
    """Return an ID that is the same wherever the time since boot is, or b"" if there is none."""
    if PORTABLE:
        return b""
    with suppress(OSError), open("/proc/self/timens_offsets", "rb") as offsets:
        boot_id += offsets.read()  # a container may have a time namespace
    return hashed(boot_id, 8).hex().encode()


def read_offsets(files: Files) -> Offsets | None:
    """Return None for a missing or damaged file, so that no key expires early."""
    with suppress(OSError), files.opened(CLOCK_FILE, os.O_RDONLY | os.O_NONBLOCK) as fd:
        if found := CONTENT.fullmatch(os.read(fd, 4096)):
            wall_ms, boot, boot_ms = found.groups()
            return Offsets(int(wall_ms), boot or b"", int(boot_ms or 0))
    return None


def write_offsets(files: Files, offsets: Offsets) -> None:
    """Truncate first, so that a full disk leaves no outdated offsets."""
    wall_ms, boot, boot_ms = offsets
    rest = b" %s %d %d" % (boot, boot_ms, boot_ms) if boot else b""
    with open(CLOCK_FILE, "wb", opener=files.open) as file:
        file.write(b"%d %d%s\n" % (wall_ms, wall_ms, rest))
        file.flush()
        fsync(file.fileno())
    files.sync()

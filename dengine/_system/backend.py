"""Selects the Linux backend or the portable one, which needs only POSIX; see docs/install.md.

The portable backend is always used on other systems than Linux. DENGINE_PORTABLE=1 selects it on
Linux, so that it can be tested there. The few calls that only macOS makes are in this file and in
_core/base/system.h.
"""

from __future__ import annotations

import fcntl
import os
import sys

SWITCH = os.environ.get("DENGINE_PORTABLE", "") if sys.platform == "linux" else "1"
PORTABLE = SWITCH not in ("", "0")
LOOPBACK_ONLY = PORTABLE and SWITCH != "any-host"  # the power cut tests use network namespaces


def needs_linux(feature: str) -> str:
    """Return the message for a feature that the portable backend refuses."""
    where = "with DENGINE_PORTABLE set" if sys.platform == "linux" else "on this system"
    return f"{feature} needs Linux, and is not available {where}"


def fsync(fd: int) -> None:
    """Flush a file or directory to the medium, and not only to the drive's cache."""
    if sys.platform == "darwin":
        fcntl.fcntl(fd, fcntl.F_FULLFSYNC)
    else:
        os.fsync(fd)

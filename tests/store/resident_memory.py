"""Measures the memory use of the test process."""

import ctypes
import resource
from pathlib import Path


def resident_bytes() -> int:
    """Return the resident set size, after making malloc release the freed memory that it caches."""
    ctypes.CDLL(None).malloc_trim(0)
    return int(Path("/proc/self/statm").read_text().split()[1]) * resource.getpagesize()

"""Aborts the process when an assertion fails in a `noexcept` function of a debug build.

Cython would otherwise print the error and continue. Importing this module installs the hook.
"""

import os
import sys
from typing import Any

before = sys.unraisablehook


def report(what: Any) -> None:
    before(what)
    if isinstance(what.exc_value, AssertionError):
        sys.__unraisablehook__(what)
        sys.stderr.flush()
        os.abort()


sys.unraisablehook = report

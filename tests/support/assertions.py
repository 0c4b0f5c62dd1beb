"""What the core asserts, in a debug build. A function that cannot raise would report that something
does not hold, and go on: where this module was imported, it ends the process."""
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

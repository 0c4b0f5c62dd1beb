"""Tells a profile function where Python would run a signal handler."""

import sys
from dis import opname


def runs_handlers(frame, event):
    """Return whether a function starts or resumes here, or one in C returns.

    Python may also report a call when it closes an unfinished generator expression, as in
    `next(each for each in found)`. That runs no handler. From 3.13 on, closing one cannot be told
    from resuming it, so only its start counts there.
    """
    if event == "call" and frame.f_code.co_name == "<genexpr>":
        operation, argument = frame.f_code.co_code[frame.f_lasti : frame.f_lasti + 2]
        return opname[operation] == "RESUME" and (argument == 0 or sys.version_info < (3, 13))
    return event in ("call", "c_return")

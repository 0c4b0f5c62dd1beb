"""Tells a profile function where Python would run a signal handler."""

from dis import opname


def runs_handlers(frame, event):
    """Return whether a function starts or resumes here, or one in C returns.

    Python 3.11 also reports a call when it closes an unfinished generator expression, as in
    `next(each for each in found)`. That executes no instruction, and so no handler.
    """
    if event == "call" and frame.f_code.co_name == "<genexpr>":
        return opname[frame.f_code.co_code[frame.f_lasti]] != "YIELD_VALUE"
    return event in ("call", "c_return")

"""Describes an exception of another library or of the application, without the data in it.

Their messages quote the input: `KeyError` a key, and pydantic the whole value. So a message is
repeated only if it is known to have none. Otherwise the class and the place stand for it. Raise the
new error `from None`, and log with `traceback_of`, or the original would be printed all the same.
"""

from __future__ import annotations

import os
import re
import traceback
from typing import Any

from dengine.errors import Error, Refused

# The interpreter and C libraries fill the messages of these with the names of types and code.
WITHOUT_DATA = (
    *(ArithmeticError, AttributeError, EOFError, ImportError, IndexError, MemoryError),
    *(NameError, RecursionError, TypeError),
)
# The part of a library's message that precedes the input, by the package of the exception's class
# or of the code that raised it.
PUBLIC_PARTS = {
    "attr": r"(Length of )?'\w+' must [^:(]*[^:( ]",
    "pydantic_core": r"Unable to serialize unknown type: <class '[^']*'>|Circular reference",
    "_pickle": r"Can't [^:<]*(<(class|function) [^>]*>.*)?|invalid load key|[a-z ]+$",
}
MSGSPEC_PATH = r" - at (`key` in )?`(\$[^`]*)`$"
ENUM_VALUE = r"(?s)^(Invalid (enum )?value) .*"  # only these errors of msgspec quote the input
MAX_PROBLEMS = 5  # of a pydantic error

# The fields of all types that pydantic has been given. Its paths mix them with the keys of dicts.
declared_names: set[str] = set()


def reason(error: BaseException) -> str:
    """Return what is wrong, for the end of a message."""
    return public_message(error) or f"{type(error).__name__}{place_of(error)}"


def summary(error: BaseException) -> str:
    """Return the class of the exception, and as much of its message as may be shown."""
    message = public_message(error)
    return type(error).__name__ + (f": {message}" if message else place_of(error))


def traceback_of(error: BaseException) -> str:
    """Return the traceback of an exception, after those of its causes and members."""
    errors = [error]
    for each in errors:
        cause = each.__cause__ or (None if each.__suppress_context__ else each.__context__)
        members = each.exceptions if isinstance(each, BaseExceptionGroup) else ()
        errors += [other for other in (cause, *members) if other and other not in errors]
    return "\n\nThat led to the following exception:\n\n".join(
        "Traceback (most recent call last):\n"
        + "".join(traceback.format_tb(each.__traceback__))
        + summary(each)
        for each in reversed(errors)
    )


def public_message(error: BaseException) -> str:
    """Return the message, a version of it without the input, or an empty string."""
    if isinstance(error, Error) and not isinstance(error, Refused):
        return getattr(error, "summary", None) or str(error)  # see `query_error`
    if isinstance(error, OSError) and isinstance(error.errno, int):
        return os.strerror(error.errno)
    if isinstance(error, (UnicodeDecodeError, UnicodeEncodeError)):
        return f"invalid {error.encoding}: {error.reason}"
    library = type(error).__module__.partition(".")[0]
    if library == "pydantic_core" and hasattr(error, "error_count"):
        return pydantic_problems(error)
    text = error.args[0] if error.args and type(error.args[0]) is str else ""
    if library == "msgspec":
        path = re.search(MSGSPEC_PATH, text)
        text = text[: path.start()] if path else text
        # msgspec copies the message of an error from a hook or from `__post_init__`.
        text = reason(error.__cause__) if error.__cause__ else re.sub(ENUM_VALUE, r"\1", text)
        if path and "- at `$" in text:  # the cause has a path within that part
            return text.replace("- at `$", f"- at `{path[2]}")
        return text + (path[0] if path else "")
    frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
    package = str(frames[-1].f_globals.get("__name__")).partition(".")[0] if frames else ""
    if pattern := PUBLIC_PARTS.get(library) or PUBLIC_PARTS.get(package):
        return found[0] if (found := re.search(pattern, text)) else ""
    if not frames or isinstance(error, KeyError):
        return ""
    if any(
        text == each for frame in frames for each in frame.f_code.co_consts if type(each) is str
    ):
        return text  # a literal
    line = traceback.extract_tb(error.__traceback__)[-1].line
    is_written = not line or "raise " in line  # by the author of that code
    return text if (package == "dengine" if is_written else isinstance(error, WITHOUT_DATA)) else ""


def pydantic_problems(error: Any) -> str:
    problems = []
    for each in error.errors(include_input=False)[:MAX_PROBLEMS]:
        context = each.get("ctx", {})
        if isinstance(context.get("error"), BaseException):  # from a validator
            what = reason(context["error"])
        elif "url" in each and not context.keys() & {"error", "tag", "tz_actual"}:
            what = each["msg"]  # only pydantic's own errors have a URL
        else:
            what = each["type"]
        steps = each["loc"]
        ends_in_field = each["type"] in ("missing", "extra_forbidden")
        path = "".join(
            f"[{step}]"
            if type(step) is int
            else f".{step:.50}"
            if step in declared_names or (ends_in_field and position == len(steps))
            else "[...]"
            for position, step in enumerate(steps, 1)
        )
        problems.append(f"{what} - at `${path}`" if path else what)
    more = error.error_count() - len(problems)
    return ", ".join(problems) + (f", and {more} more" if more else "")


def place_of(error: BaseException) -> str:
    """Name the code that raised the exception, unless it is ours."""
    for frame, number in [*traceback.walk_tb(error.__traceback__)][-1:]:
        module = str(frame.f_globals.get("__name__"))
        if module.partition(".")[0] != "dengine":
            return f" in {module}.{frame.f_code.co_qualname}, line {number}"
    return ""

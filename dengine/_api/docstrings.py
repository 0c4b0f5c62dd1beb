"""Gives compiled methods the docstrings of the methods that they override."""

from types import FunctionType


def copy_docstrings(source: type, target: type) -> None:
    """Document the compiled and the undocumented public members of `target`, for `help()`."""
    for name in dir(source):
        if not name.startswith("_") and (member := getattr(target, name, None)) is not None:
            is_compiled = callable(member) and not isinstance(member, FunctionType)
            if is_compiled or not member.__doc__:
                member.__doc__ = getattr(source, name).__doc__

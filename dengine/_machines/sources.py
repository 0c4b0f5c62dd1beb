"""Hashes the source of state machines, to notice when two programs run different code.

A hash covers the outline of a syntax tree: the kind of each node, and its non-empty fields.
Syntax that a later Python adds leaves its field empty or zero in older code, whose hash thus stays.
"""

from __future__ import annotations

import ast
import inspect
import linecache
import os
import sys
import weakref
from collections.abc import Callable, Collection
from contextlib import suppress
from enum import IntEnum
from pathlib import Path
from tokenize import TokenError

from dengine._digest import blake2b

# For each class, this holds the source of its module as it was when the class was imported.
modules: weakref.WeakKeyDictionary[type, bytes] = weakref.WeakKeyDictionary()
# When each of those files was last modified, and when it was installed, in nanoseconds.
times: weakref.WeakKeyDictionary[type, tuple[int, int]] = weakref.WeakKeyDictionary()
ZERO_COUNTS = ("is_async", "level", "simple", "value")  # the fields in which 0 is not empty
UNPARSABLE = (SyntaxError, ValueError, RecursionError, TokenError)


class Form(IntEnum):
    """The ways to hash a tree. They agree for most code."""

    OWN = 0
    PARSED = 1  # the form of 0.10, which took f-strings as Python had parsed them
    LAZY = 2  # the form of 0.10 on Python 3.15, which counted a new field of imports


def remember(kind: type) -> None:
    """Note the module of a class that is being imported. A deployment may replace it later."""
    modules[kind], times[kind] = read_module(kind), (0, 0)
    module = sys.modules.get(kind.__module__)
    archive = getattr(getattr(module, "__loader__", None), "archive", "")
    with suppress(OSError):
        found = os.stat(archive or getattr(module, "__file__", None) or "")
        times[kind] = found.st_mtime_ns, found.st_ctime_ns


def read_module(kind: type) -> bytes:
    """Return the file that defines a class as it is now, or b"" if it has no source."""
    module = sys.modules.get(kind.__module__)
    path = getattr(module, "__file__", None)
    # The loader can also read a module from an archive.
    read = getattr(getattr(module, "__loader__", None), "get_data", None)
    # Only source files count, because compiled files vary with the platform.
    if isinstance(path, str) and path.endswith(".py"):
        with suppress(OSError):
            return read(path) if read else Path(path).read_bytes()
    return b""


def module_hash(kind: type) -> str:
    """Return the hash of the bytes of a machine's module, or "" if it has no source."""
    return blake2b(modules[kind], 8).hex() if modules.get(kind) else ""


def lines_from(function: Callable[..., object]) -> list[str]:
    """Return a function's file from its first line on. A deployment may replace the file later."""
    function = inspect.unwrap(function)
    if not inspect.isfunction(function) or function.__name__ == "<lambda>":
        return []
    linecache.checkcache(path := function.__code__.co_filename)
    return linecache.getlines(path, function.__globals__)[function.__code__.co_firstlineno - 1 :]


def function_in(lines: list[str]) -> ast.FunctionDef | None:
    """Return the function that begins `lines`, with its decorators."""
    with suppress(*UNPARSABLE):
        block = "".join(inspect.getblock(lines))
        for node in ast.walk(ast.parse("if 1:\n" * block[:1].isspace() + block)):
            if isinstance(node, ast.FunctionDef):
                return node
    return None


def function_hash(lines: list[str]) -> str:
    """Hash the parameters and body of the function that begins `lines`. Return "" if unknown."""
    with suppress(*UNPARSABLE):
        if function := function_in(lines):
            return syntax_hash(outline([function.args, function.body]))
    return ""


def hashes_of(tree: object) -> tuple[str, ...]:
    """Return the hash of a tree in each `Form`. "" is unknown."""
    if isinstance(tree, ast.FunctionDef):
        tree = [tree.args, tree.body]
    with suppress(*UNPARSABLE):
        if tree is not None:
            return tuple(syntax_hash(outline(tree, form=each)) for each in Form)
    return ("",) * len(Form)


def syntax_hash(outlined: object) -> str:
    return blake2b(ascii(outlined).encode(), 4).hex()


def outline(node: object, without: Collection[str] = (), form: Form = Form.OWN) -> object:
    """Return a syntax tree without docstrings, and `without` the fields of these names."""
    if isinstance(node, list):
        return [outline(each, without, form) for each in node if not has_no_effect(each)]
    if isinstance(node, ast.Constant):
        return ascii(node.value)
    if isinstance(node, ast.JoinedStr):
        # Empty parts are dropped, because only some versions of Python add them.
        parts = [each for each in node.values if getattr(each, "value", None) != ""]
        return "f", outline(parts if form else joined(parts), without, form)
    if not isinstance(node, ast.AST):
        return node
    fields: dict[str, object] = {}
    if form is Form.LAZY and isinstance(node, (ast.Import, ast.ImportFrom)):
        fields["is_lazy"] = 0
    for name, value in ast.iter_fields(node):
        is_bare = name == "format_spec" and isinstance(value, ast.Constant) and not form
        part = outline(ast.JoinedStr([value]) if is_bare else value, without, form)
        if name not in without and (part or (part == 0 and name in ZERO_COUNTS)):
            fields[name] = part
    return type(node).__name__, sorted(fields.items())


def joined(parts: list[ast.expr]) -> list[ast.expr]:
    """Join the adjacent texts of an f-string, which some versions split at an escape."""
    found: list[ast.expr] = []
    for each in parts:
        if found and isinstance(each, ast.Constant) and isinstance(last := found[-1], ast.Constant):
            found[-1] = ast.Constant(str(last.value) + str(each.value))
        else:
            found.append(each)
    return found


def has_no_effect(node: object) -> bool:
    is_constant = isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)
    return is_constant or isinstance(node, ast.Pass)

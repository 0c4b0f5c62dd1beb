"""Hashes the source of state machines, to notice when two programs run different code."""

from __future__ import annotations

import ast
import inspect
import linecache
import sys
import weakref
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from tokenize import TokenError

from dengine._digest import blake2b

modules: weakref.WeakKeyDictionary[type, bytes] = weakref.WeakKeyDictionary()  # as imported


def read_module(kind: type) -> bytes:
    """Return the file that defines a class as it is now, or b"" if it has no source."""
    module = sys.modules.get(kind.__module__)
    path = getattr(module, "__file__", None)
    read = getattr(getattr(module, "__loader__", None), "get_data", None)  # also from an archive
    if isinstance(path, str) and path.endswith(".py"):  # compiled files vary with the platform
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


def function_hash(lines: list[str]) -> str:
    """Hash the parameters and body of the function that begins `lines`. Return "" if unknown."""
    with suppress(SyntaxError, ValueError, RecursionError, TokenError):
        block = "".join(inspect.getblock(lines))
        for node in ast.walk(ast.parse("if 1:\n" * block[:1].isspace() + block)):
            if isinstance(node, ast.FunctionDef):
                return syntax_hash([node.args, node.body])
    return ""


def syntax_hash(tree: object) -> str:
    return blake2b(ascii(outline(tree)).encode(), 4).hex()


def outline(node: object) -> object:
    """Return a syntax tree without docstrings, in a form that all versions of Python share."""
    if isinstance(node, list):
        return [outline(each) for each in node if not has_no_effect(each)]
    if isinstance(node, ast.Constant):
        return ascii(node.value)
    if isinstance(node, ast.JoinedStr):  # some versions add empty parts
        return "f", outline([each for each in node.values if getattr(each, "value", None) != ""])
    if isinstance(node, ast.AST):  # later versions add fields, which are empty for older syntax
        fields = ((name, outline(value)) for name, value in ast.iter_fields(node))
        return type(node).__name__, sorted(each for each in fields if each[1] not in (None, []))
    return node


def has_no_effect(node: object) -> bool:
    is_constant = isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)
    return is_constant or isinstance(node, ast.Pass)

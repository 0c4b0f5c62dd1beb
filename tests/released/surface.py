"""Prints the public surface of a version: settings, commands, options, functions and errors.

PYTHONPATH=TREE python surface.py > surface-VERSION.json
"""

import inspect
import json
from collections.abc import Callable

import click
import msgspec

import dengine
from dengine import config, errors
from dengine.cli import root
from dengine.config import _schema as schema

# Besides the exported functions, and the methods of the exported classes.
CALLABLES = {
    "Engine": dengine.Engine,
    "Client": dengine.Client,
    "config.load": config.load,
    "config.loads": config.loads,
    "config.single": config.single,
}
# Methods of the exported classes that are not in the reference.
INTERNAL = {
    "after_fork",
    "again",
    "attach",
    "closed_error",
    "disable",
    "pin",
    "start_ticking",
    "tick",
    "Engine.commit",
    "Store.commit",
}


def public_callables() -> dict[str, object]:
    """Return every exported function, and every public method of an exported class."""
    found: dict[str, object] = {}
    for name in dengine.__all__:
        exported = getattr(dengine, name)
        if inspect.isclass(exported):
            found |= {
                f"{name}.{method}": value
                for method, value in inspect.getmembers(exported)
                if not method.startswith("_") and not {method, f"{name}.{method}"} & INTERNAL
            }
        else:
            found[f"dengine.{name}"] = exported
    return {name: value for name, value in found.items() if is_ours(value)}


def is_ours(value: object) -> bool:
    """Methods that are inherited from built-in types differ between Pythons, and do not count."""
    return (getattr(value, "__module__", None) or "").startswith("dengine") and callable(value)


def parameters(function: Callable[..., object]) -> list[list[object]]:
    """Return [name, kind, optional] for each parameter."""
    found = inspect.signature(function).parameters.values()
    return [[p.name, p.kind.name, p.default is not p.empty] for p in found]


def commands(group: click.Command, path: str = "dengine") -> dict[str, object]:
    """Return the arguments and options of each command, by name."""
    found: dict[str, object] = {
        path: {
            "arguments": [
                [p.required, p.nargs] for p in group.params if isinstance(p, click.Argument)
            ],
            "options": {
                name: [bool(p.is_flag), p.required, p.multiple]
                for p in group.params
                if isinstance(p, click.Option)
                for name in p.opts
            },
        }
    }
    if isinstance(group, click.Group):
        context = click.Context(group)
        for name in group.list_commands(context):
            command = group.get_command(context, name)
            assert command is not None
            found |= commands(command, f"{path} {name}")
    return found


def settings() -> dict[str, object]:
    """Return the default and the allowed range of each setting, by key."""

    def plain(value: object) -> object:
        return None if value is msgspec.NODEFAULT else msgspec.to_builtins(value)

    return {
        key: {"default": plain(field.default), "from": field.meta.ge, "to": field.meta.le}
        for key, field in schema.FIELDS.items()
    }


def surface() -> dict[str, object]:
    kinds = {
        name: [base.__name__ for base in kind.__mro__]
        for name, kind in vars(errors).items()
        if isinstance(kind, type) and issubclass(kind, errors.Error)
    }
    functions = CALLABLES | public_callables()
    return {
        "names": sorted(dengine.__all__),
        "errors": kinds,
        "settings": settings(),
        "functions": {name: parameters(f) for name, f in functions.items()},
        "commands": commands(root),
    }


def listing(found: dict[str, object]) -> str:
    """Return the surface as JSON, with one line for each name, setting, command or function."""

    def section(entries: object) -> str:
        if not isinstance(entries, dict):
            return "[\n" + ",\n".join(f"  {json.dumps(name)}" for name in entries) + "\n ]"
        lines = [
            f"  {json.dumps(name)}: {json.dumps(entry, sort_keys=True)}"
            for name, entry in sorted(entries.items())
        ]
        return "{\n" + ",\n".join(lines) + "\n }"

    sections = [f' "{title}": {section(entries)}' for title, entries in sorted(found.items())]
    return "{\n" + ",\n".join(sections) + "\n}"


if __name__ == "__main__":
    print(listing(surface()))

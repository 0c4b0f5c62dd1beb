"""Argument types and click classes shared by several commands."""

from __future__ import annotations

import math
import os
import re
import sys
from collections.abc import Callable
from itertools import islice
from typing import Any, TypeVar

import click

import dengine
from dengine import _later as later
from dengine import errors
from dengine._system import stdio

F = TypeVar("F", bound=Callable[..., None])


class Seconds(click.FloatRange):
    """A duration in seconds. Accepts `inf`, and rejects `nan`, which click's range check allows."""

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> float:
        number: float = super().convert(value, param, ctx)
        if math.isnan(number):
            self.fail(f"{value!r} is not a duration; use seconds, such as 2.5.", param, ctx)
        return number


class PointType(click.ParamType):  # type: ignore[type-arg,unused-ignore]
    """A revision or a time in the past."""

    name = "point"

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> object:
        try:
            return dengine._system.points.point_of(value)
        except errors.ArgumentError as error:
            self.fail(f"{error}.", param, ctx)


POINT = PointType()
SECONDS = Seconds(0, min_open=True)
OPTION = re.compile(r"--?[A-Za-z]|--[A-Za-z][A-Za-z-]*(=.*)?", re.DOTALL)
HEALTH = "127.0.0.1:10001,127.0.0.1:10002,127.0.0.1:10003"
DENIED = "permission denied; run the command as its owner, or with sudo"


def seconds_option(
    name: str, default: float, text: str, allowed: Seconds = SECONDS
) -> Callable[[F], F]:
    """Return a decorator that adds an option for a duration, whose help is `text`."""
    return click.option(
        name, default=default, show_default=True, metavar="SECONDS", type=allowed, help=text
    )


def health_option(note: str, default: str = HEALTH) -> Callable[[F], F]:
    """Return a decorator that adds --health. `note` extends its help."""
    return click.option(
        "--health",
        envvar="DENGINE_HEALTH",
        default=default,
        show_default=True,
        show_envvar=True,
        metavar="URL[,URL...]",
        help=f"Health endpoints of the nodes. {note}".rstrip(),
    )


class ExistingPath(click.Path):
    """A path that must exist. click alone reports one in a private directory as missing."""

    def __init__(
        self, *, file_okay: bool = True, dir_okay: bool = True, allow_dash: bool = False
    ) -> None:
        super().__init__(exists=True, file_okay=file_okay, dir_okay=dir_okay, allow_dash=allow_dash)

    def convert(
        self,
        value: str | os.PathLike[str],
        param: click.Parameter | None,
        ctx: click.Context | None,
    ) -> str | bytes | os.PathLike[str]:
        if not (self.allow_dash and value == "-") and is_denied(value):
            self.fail(f"{click.format_filename(value)}: {DENIED}.", param, ctx)
        return super().convert(value, param, ctx)


def is_denied(path: str | os.PathLike[str]) -> bool:
    """Return whether this user may not look up the path. `os.path.exists` is then false too."""
    try:
        os.stat(path)
    except OSError as error:
        return isinstance(error, PermissionError)
    return False


def bytes_of(argument: str) -> bytes:
    """Return the argument's original bytes, even if they are not valid UTF-8."""
    return argument.encode("utf-8", "surrogateescape")


# Command names of other tools, and the equivalent to suggest.
SYNONYMS = {
    "set": "put",
    "write": "put",
    "add": "put",
    "read": "get",
    "del": "delete",
    "rm": "remove",
    "start": "serve",
    "run": "serve",
    "server": "serve",
    "nodes": "status",
    "health": "status",
    "dump": "log",
    "verify": "check",
    "ls": "list",
    "scan": "list",
    "keys": "list",
    "save": "backup",
    "follow": "watch",
    "subscribe": "watch",
    "endpoint": "status",
    "elect": "run",
    "user": "token",
    "role": "token",
    "auth": "token",
    "move-leader": "transfer",
    "revoke": "end",
    "keep-alive": "renew",
    "timetolive": "list",
    "revert": "undo",
    "rollback": "undo",
}
# etcdctl users type --prefix out of habit. Ignore it where the argument is always a prefix.
ignored_prefix_option = click.option(
    "--prefix", "needless", is_flag=True, hidden=True, expose_value=False
)

yes_option = click.option("--yes", "-y", is_flag=True, help="Do not ask for confirmation.")
at_option = click.option(
    "--at",
    type=POINT,
    help="Read the past: a revision, or a time such as 13:59, 2027-01-09T13:59+01:00 or '10m ago'.",
)


def confirm(question: str, yes: bool) -> None:
    """Ask unless --yes was given. Raise RequestError unless the answer is yes."""
    if yes:
        return
    if "stdin" in stdio.closed or not sys.stdin.isatty():
        raise errors.RequestError("nothing was changed; to go ahead without a terminal, pass --yes")
    if not click.confirm(question, err=True):
        raise errors.RequestError("nothing was changed")


class Group(click.Group):
    """A command group that suggests the closest command for an unknown name."""

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        try:
            return super().resolve_command(ctx, args)
        except click.UsageError:
            names = self.list_commands(ctx)
            name = args[0].lower()
            synonym = SYNONYMS.get(name, "")
            near = [synonym] if synonym in names else later.difflib.get_close_matches(name, names)
            if not near and name in ("rm", "remove") and "delete" in names:
                near = ["delete"]
            if name.startswith("-") or not near:
                raise
            ctx.fail(f"No such command '{args[0]}'. Did you mean '{near[0]}'?")


class TextCommand(click.Command):
    """A command whose arguments may start with a dash, such as -5, unless they match OPTION."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        values = {
            name: p.nargs if isinstance(p, click.Option) and not p.is_flag else 0
            for p in self.get_params(ctx)
            for name in p.opts
        }
        options: list[str] = []
        texts: list[str] = []
        rest = iter(args)
        for word in rest:
            if word == "--":
                texts += rest
            elif OPTION.fullmatch(word):
                options += word, *islice(rest, values.get(word.lower(), 0))
            else:
                texts.append(word)
        try:
            return super().parse_args(ctx, [*options, "--", *texts])
        except click.NoSuchOption as error:
            if (self.name, error.option_name) == ("get", "--prefix"):
                raise click.UsageError(
                    "To read the keys with a prefix, use `dengine list PREFIX`.", ctx
                ) from None
            if error.possibilities:
                raise
            raise click.UsageError(
                f"No such option: {error.option_name}. If it is a key or value, "
                "put -- before it, after all options.",
                ctx,
            ) from None

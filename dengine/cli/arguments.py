"""What several commands take: a time, and keys and values as they are, whatever they begin with."""
from __future__ import annotations

import re
from difflib import get_close_matches
from typing import Any

import click


class Seconds(click.FloatRange):
    """A time in its range, `inf` included; `nan` is in each, for click."""

    def convert(self, value: Any, param: click.Parameter | None,
                ctx: click.Context | None) -> Any:
        number = super().convert(value, param, ctx)
        if number != number:
            self.fail(f"{value!r} is no time; give seconds, 2.5 say.", param, ctx)
        return number


SECONDS = Seconds(0, min_open=True)
OPTION = re.compile(r"--?[A-Za-z]|--[A-Za-z][A-Za-z-]*(=.*)?", re.DOTALL)


def bytes_of(argument: str) -> bytes:
    """As they were typed, also where they are no UTF-8."""
    return argument.encode("utf-8", "surrogateescape")


# What other stores and tools call it.
MEANT = {"set": "put", "write": "put", "add": "put", "read": "get", "del": "delete", "rm": "remove",
         "start": "serve", "run": "serve", "server": "serve", "nodes": "status", "health": "status",
         "dump": "log", "verify": "check", "ls": "list", "scan": "list", "keys": "list",
         "save": "backup", "follow": "watch", "subscribe": "watch", "endpoint": "status",
         "lock": "run", "elect": "run", "user": "token", "role": "token", "auth": "token",
         "move-leader": "transfer", "revoke": "end", "keep-alive": "renew", "timetolive": "list"}
# The habit of etcdctl, for commands whose argument is a prefix anyway.
needless_prefix = click.option("--prefix", "needless", is_flag=True, hidden=True,
                               expose_value=False)


class Group(click.Group):
    """One that names the command that was probably meant."""

    def resolve_command(self, ctx: click.Context, args: list[str]
                        ) -> tuple[str | None, click.Command | None, list[str]]:
        try:
            return super().resolve_command(ctx, args)
        except click.UsageError:
            names, asked = self.list_commands(ctx), args[0].lower()
            near = [MEANT[asked]] if MEANT.get(asked) in names else get_close_matches(asked, names)
            if not near and asked in ("rm", "remove") and "delete" in names:
                near = ["delete"]
            if asked.startswith("-") or not near:
                raise
            ctx.fail(f"No such command '{args[0]}'. Did you mean '{near[0]}'?")


class TextCommand(click.Command):
    """Its arguments may begin with -, as -5 does. Only what has the form of an option is one."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        takes = {name: isinstance(p, click.Option) and not p.is_flag
                 for p in self.get_params(ctx) for name in p.opts}
        options: list[str] = []
        texts: list[str] = []
        rest = iter(args)
        for word in rest:
            if word == "--":
                texts += rest
            elif OPTION.fullmatch(word):
                options.append(word)
                if takes.get(word.lower()):
                    options += [value for value in [next(rest, None)] if value is not None]
            else:
                texts.append(word)
        try:
            return super().parse_args(ctx, [*options, "--", *texts])
        except click.NoSuchOption as error:
            if (self.name, error.option_name) == ("get", "--prefix"):
                raise click.UsageError("`dengine list PREFIX` prints the keys that begin alike.",
                                       ctx) from None
            if error.possibilities:
                raise
            raise click.UsageError(f"No such option: {error.option_name}. If it is a key or a value"
                                   ", write -- before it, after all options.", ctx) from None

"""The options by which each command that asks nodes says who it is, and whom it trusts.

They go where clients look for them by default, into the environment: see dengine/client/_auth.py.
"""
from __future__ import annotations

import os

import click

from dengine.client._auth import CA, CERTIFICATE, KEY, TOKEN, TOKEN_FILE

ASKING = {"endpoint", "health"}  # parameters of commands that ask nodes
ASKS = {"backup"}  # by a URL that is an argument


def note(ctx: click.Context, param: click.Parameter, value: str | None) -> None:
    if value is not None:
        os.environ[NAMES[param.name or ""]] = value
        if param.name == "token_file":
            os.environ.pop(TOKEN, None)


NAMES = {"token_file": TOKEN_FILE, "ca": CA, "certificate": CERTIFICATE, "certificate_key": KEY}


def options() -> list[click.Option]:
    def option(name: str, metavar: str, says: str) -> click.Option:
        return click.Option([name], metavar=metavar, help=f"{says}  [env var: "
                            f"{NAMES[name.strip('-').replace('-', '_')]}]", expose_value=False,
                            callback=note, type=click.Path(exists=True))

    return [option("--token-file", "FILE", "The token of `dengine token new`."),
            option("--ca", "FILE", "For https: the authority of the nodes' certificates."),
            option("--certificate", "FILE", "For https: that of this client."),
            option("--certificate-key", "FILE", "Its key, if --certificate has it not.")]


def with_login(command: click.Command) -> click.Command:
    """The same command, and all below it, with these options where it asks nodes."""
    names = {param.name for param in command.params}
    if (names & ASKING or command.name in ASKS) and "token_file" not in names:
        command.params += [each for each in options() if each.name not in names]
    if isinstance(command, click.Group):
        for each in command.commands.values():
            with_login(each)
    return command

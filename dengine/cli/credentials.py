"""Adds the token and TLS options to every command that connects to a node.

Their values are stored in the environment, where `dengine.client._auth` looks for its defaults.
"""

from __future__ import annotations

import os

import click

from dengine._model.names import CA, CERTIFICATE, KEY, TOKEN, TOKEN_FILE
from dengine.cli.arguments import ExistingPath
from dengine.cli.output import print_error

ENDPOINT_PARAMETERS = {"endpoint", "health"}  # a command with one of these connects to a node
URL_COMMANDS = {"backup"}  # these take the node's URL as an argument
NAMES = {"token_file": TOKEN_FILE, "ca": CA, "certificate": CERTIFICATE, "certificate_key": KEY}
HELP = {
    "token_file": "File with an access token (see `dengine token new`).",
    "ca": "CA bundle for verifying the nodes' TLS certificates.",
    "certificate": "TLS client certificate.",
    "certificate_key": "Private key of the client certificate, if it is in a separate file.",
}


def export(ctx: click.Context, param: click.Parameter, value: str | None) -> None:
    if value is not None:
        os.environ[NAMES[param.name or ""]] = value
        if param.name == "token_file":
            os.environ.pop(TOKEN, None)
            if os.path.isfile(value) and os.path.getsize(value) == 0:
                print_error(f"warning: {value} is empty, so no token is sent")


def option(name: str) -> click.Option:
    return click.Option(
        [f"--{name.replace('_', '-')}"],
        metavar="FILE",
        help=f"{HELP[name]}  [env var: {NAMES[name]}]",
        expose_value=False,
        callback=export,
        type=ExistingPath(),
    )


def add_credential_options(command: click.Command) -> click.Command:
    """Add the options to the command and its subcommands, if they connect to a node."""
    names = {param.name for param in command.params}
    if (names & ENDPOINT_PARAMETERS or command.name in URL_COMMANDS) and "token_file" not in names:
        command.params += [option(name) for name in NAMES if name not in names]
    if isinstance(command, click.Group):
        for each in command.commands.values():
            add_credential_options(each)
    return command

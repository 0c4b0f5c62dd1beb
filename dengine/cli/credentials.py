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


def export(ctx: click.Context, param: click.Parameter, value: str | None) -> None:
    if value is not None:
        os.environ[NAMES[param.name or ""]] = value
        if param.name == "token_file":
            os.environ.pop(TOKEN, None)
            if os.path.isfile(value) and os.path.getsize(value) == 0:
                print_error(f"warning: {value} is empty, so no token is sent")


NAMES = {"token_file": TOKEN_FILE, "ca": CA, "certificate": CERTIFICATE, "certificate_key": KEY}


def options() -> list[click.Option]:
    def option(name: str, metavar: str, text: str) -> click.Option:
        return click.Option(
            [name],
            metavar=metavar,
            help=f"{text}  [env var: {NAMES[name.strip('-').replace('-', '_')]}]",
            expose_value=False,
            callback=export,
            type=ExistingPath(),
        )

    return [
        option("--token-file", "FILE", "File with an access token (see `dengine token new`)."),
        option("--ca", "FILE", "CA bundle for verifying the nodes' TLS certificates."),
        option("--certificate", "FILE", "TLS client certificate."),
        option(
            "--certificate-key",
            "FILE",
            "Private key of the client certificate, if it is in a separate file.",
        ),
    ]


def add_credential_options(command: click.Command) -> click.Command:
    """Add the options to the command and its subcommands, if they connect to a node."""
    names = {param.name for param in command.params}
    if (names & ENDPOINT_PARAMETERS or command.name in URL_COMMANDS) and "token_file" not in names:
        command.params += [each for each in options() if each.name not in names]
    if isinstance(command, click.Group):
        for each in command.commands.values():
            add_credential_options(each)
    return command

"""Every command that connects to a node accepts the token and TLS options."""

from __future__ import annotations

from collections.abc import Iterator

import click

from dengine.cli import credentials, root

CREDENTIAL_FLAGS = {"--token-file", "--ca", "--certificate", "--certificate-key"}


def leaf_commands(group: click.Group, prefix: str = "") -> Iterator[tuple[str, click.Command]]:
    """Yield each command that has no subcommands, with its full name."""
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        assert command is not None
        if isinstance(command, click.Group):
            yield from leaf_commands(command, f"{prefix}{name} ")
        else:
            yield prefix + name, command


def test_connecting_commands_have_all_credential_options() -> None:
    """An option is silently omitted if the command has a parameter with the same Python name."""
    missing = {}
    for name, command in leaf_commands(root):
        flags = {flag: param for param in command.params for flag in param.opts}
        if name == "backup" or flags.keys() & {"--endpoint", "--health"}:
            missing[name] = CREDENTIAL_FLAGS - {
                flag for flag, param in flags.items() if param.callback is credentials.export
            }
    assert {"get", "status", "backup", "member add", "token new"} <= missing.keys()
    assert not {name: flags for name, flags in missing.items() if flags}

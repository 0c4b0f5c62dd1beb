"""The root of the command line: its commands, and what an error becomes on the way out.

Knows nothing of what a command does.
"""

import signal
import sys
from importlib import import_module
from typing import Any

import click

from dengine import errors
from dengine.cli.arguments import Group
from dengine.cli.identity import with_login
from dengine.cli.output import complain, status_of

# Each command with its module, which is imported when it is called: a node draws no tables.
MODULES = {
    "init": "init", "serve": "serve", "cluster": "cluster",
    "put": "kv", "get": "kv", "delete": "kv",
    "list": "listing", "watch": "watch", "status": "status", "config": "config",
    "check": "check", "repair": "repair", "recover": "recover", "rejoin": "rejoin", "log": "log",
    "snapshot": "backup", "backup": "backup", "restore": "backup", "transfer": "transfer",
    "member": "member", "run": "run", "lease": "lease", "upgrade": "upgrade", "token": "token",
    "certificates": "certificates",
}  # fmt: skip
# The first that fits. All other errors of dengine: 1.
EXIT: tuple[tuple[type[errors.Error], int], ...] = (
    (errors.ConfigError, 2),
    (errors.OutcomeUnknownError, 4),
    (errors.UnavailableError, 3),
)


class Root(Group):
    """Finds a command, and turns an error of dengine into one message and an exit status."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return sorted([*MODULES, *self.commands])

    def get_command(self, ctx: click.Context, name: str) -> click.Command | None:
        if name not in MODULES:
            return self.commands.get(name)
        command: click.Command = getattr(import_module(f"dengine.cli.{MODULES[name]}"), name)
        return with_login(command)

    def invoke(self, ctx: click.Context) -> object:
        try:
            return super().invoke(ctx)
        except errors.Error as e:
            complain(without_secrets(str(e)))
            ctx.exit(next((code for kind, code in EXIT if isinstance(e, kind)), 1))
        except click.ClickException as e:
            e.message = without_secrets(e.message)  # type: ignore[misc]
            raise
        except OSError as e:
            ctx.exit(status_of(e))
        except KeyboardInterrupt:  # as a shell has it; 1 would say that there is no such key
            complain("interrupted")
            ctx.exit(128 + signal.SIGINT)

    def make_context(self, *arguments: Any, **more: Any) -> click.Context:
        """Where --help and --version are printed."""
        try:
            return super().make_context(*arguments, **more)
        except OSError as e:
            sys.exit(status_of(e))


def without_secrets(message: str) -> str:
    """Messages quote arguments, and a token may have been given in place of a file or a name."""
    from dengine._security.tokens import redacted  # loads the core

    return redacted(message)


def say_version(ctx: click.Context, _: click.Parameter, asked: bool) -> None:
    if asked:
        ctx.invoke(version)
        ctx.exit()


@click.group(cls=Root, context_settings={"help_option_names": ["-h", "--help"],
                                         "token_normalize_func": str.lower})
@click.option("--version", is_flag=True, is_eager=True, expose_value=False, callback=say_version,
              help="Print the version.")
def root() -> None:
    """A strongly consistent key-value store: nodes, clients and their state.

    \b
    Exit status:
      0  done
      1  no such key, or refused: nothing was changed
      2  wrong usage or configuration
      3  not proposed or unavailable: nothing was changed, safe to repeat
      4  outcome unknown: a write may or may not be applied
      5  done, but the output could not be written
    """


@root.command()
def version() -> None:
    """Print the version."""
    from importlib import metadata

    try:
        click.echo(f"dengine {metadata.version('dengine')}")
    except metadata.PackageNotFoundError:
        click.echo("dengine, from a checkout that is not installed")

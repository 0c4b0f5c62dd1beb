"""The `dengine` command: loads subcommands lazily and maps errors to exit statuses."""

import signal
import sys
from importlib import import_module
from importlib.util import find_spec
from keyword import iskeyword
from typing import Any

import click

from dengine import errors
from dengine._model.without_core import unavailable
from dengine.cli.arguments import Group
from dengine.cli.credentials import add_credential_options
from dengine.cli.output import print_error, status_of

# Command name -> module. Modules are imported on demand, so that `serve` does not load rich.
MODULES = {
    "init": "init", "serve": "serve", "cluster": "cluster",
    "put": "kv", "get": "kv", "delete": "kv",
    "list": "listing", "watch": "watch", "status": "status", "config": "config",
    "check": "check", "repair": "repair", "recover": "recover", "rejoin": "rejoin", "log": "log",
    "snapshot": "snapshot", "backup": "backup", "restore": "backup", "transfer": "transfer",
    "member": "member", "run": "run", "lease": "lease", "upgrade": "upgrade", "token": "token",
    "certificates": "certificates", "export": "exporting", "import": "importing",
}  # fmt: skip
# Exit status by error class; the first match wins. Any other dengine error exits with 1.
EXIT: tuple[tuple[type[errors.Error], int], ...] = (
    (errors.ConfigError, 2),
    (errors.OutcomeUnknownError, 4),
    (errors.UnavailableError, 3),
)


class Root(Group):
    """Resolves subcommands, and reports a dengine error as one message and an exit status."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return sorted([*MODULES, *self.commands])

    def get_command(self, ctx: click.Context, name: str) -> click.Command | None:
        if name not in MODULES:
            return self.commands.get(name)
        module = f"dengine.cli.{MODULES[name]}"
        if find_spec(module) is None:
            return missing_command(name)
        function = f"{name}_" if iskeyword(name) else name
        command: click.Command = getattr(import_module(module), function)
        return add_credential_options(command)

    def invoke(self, ctx: click.Context) -> object:
        try:
            return super().invoke(ctx)
        except errors.Error as e:
            print_error(without_secrets(str(e)))
            ctx.exit(next((code for kind, code in EXIT if isinstance(e, kind)), 1))
        except click.ClickException as e:
            e.message = without_secrets(e.message)  # type: ignore[misc]
            raise
        except OSError as e:
            ctx.exit(status_of(e))
        except KeyboardInterrupt:  # follow the shell convention; status 1 would mean "no such key"
            print_error("interrupted")
            ctx.exit(128 + signal.SIGINT)

    def make_context(
        self,
        info_name: str | None,
        args: list[str],
        parent: click.Context | None = None,
        **extra: Any,
    ) -> click.Context:
        """Handle output errors from --help and --version, which print while parsing."""
        try:
            return super().make_context(info_name, args, parent, **extra)
        except OSError as e:
            sys.exit(status_of(e))


def missing_command(name: str) -> click.Command:
    """Return a stand-in for a command that the pure Python wheel does not have."""

    def refuse() -> None:
        raise unavailable(f"`dengine {name}`")

    return click.Command(
        name,
        callback=refuse,
        help="Not available: only clients are installed.",
        add_help_option=False,
        context_settings={"ignore_unknown_options": True, "allow_extra_args": True},
    )


def without_secrets(message: str) -> str:
    """Redact tokens. Messages quote arguments, and a token may be passed in the wrong place."""
    from dengine._security.tokens import redacted  # lazy, as it loads msgspec

    return redacted(message)


def print_version(ctx: click.Context, _: click.Parameter, requested: bool) -> None:
    if requested:
        ctx.invoke(version)
        ctx.exit()


@click.group(
    cls=Root,
    context_settings={"help_option_names": ["-h", "--help"], "token_normalize_func": str.lower},
)
@click.option(
    "--version",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=print_version,
    help="Print the version and exit.",
)
def root() -> None:
    """Run, query and administer dengine, a strongly consistent key-value store.

    \b
    Exit status:
      0  success
      1  key not found or request rejected; nothing was changed
      2  invalid usage or configuration
      3  cluster unavailable; nothing was changed, safe to retry
      4  outcome unknown; the write may or may not have been applied
      5  the command succeeded, but its output could not be written
    """


@root.command()
def version() -> None:
    """Print the version."""
    from importlib import metadata

    try:
        click.echo(f"dengine {metadata.version('dengine')}")
    except metadata.PackageNotFoundError:
        click.echo("dengine (source checkout, not installed)")

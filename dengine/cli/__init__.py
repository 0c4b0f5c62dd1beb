"""The `dengine` command: loads subcommands lazily and maps errors to exit statuses."""

import signal
import sys
from importlib.util import find_spec
from keyword import iskeyword
from typing import TYPE_CHECKING

import click

import dengine
from dengine import _later as later
from dengine import errors
from dengine._model.without_core import unavailable
from dengine._system.addresses import with_shown_addresses
from dengine.cli.arguments import Group
from dengine.cli.credentials import add_credential_options
from dengine.cli.output import print_error, status_of
from dengine.version import VERSION

if TYPE_CHECKING:
    from dengine.cli import backup, endpoints, past, paths  # noqa: F401

later.import_on_use(globals())

# Command name -> its module and summary. Modules are imported on demand, so that `serve` does not
# load rich, and `--help` loads none of them.
COMMANDS = {
    "init": ("init", "Generate configuration and deployment files."),
    "serve": ("serve", "Run a node until SIGINT or SIGTERM."),
    "cluster": ("cluster", "Run a local cluster in the foreground."),
    "put": ("kv", "Set KEY to VALUE and print the new revision."),
    "get": ("kv", "Print the value of KEY."),
    "delete": ("kv", "Delete KEY, or all keys with a prefix."),
    "list": ("listing", "List keys and values, optionally by PREFIX or range."),
    "watch": ("watch", "Watch keys for changes, optionally by PREFIX or range."),
    "history": ("history", "List past changes, optionally by PREFIX."),
    "undo": ("undo", "Undo the changes to the keys with a PREFIX in an interval."),
    "compact": ("history", "Delete the past, to free disk space or to remove deleted data."),
    "status": ("status", "Show the status of each node."),
    "config": ("config", "Validate configuration files and list the settings."),
    "check": ("check", "Verify the integrity of a data directory or a backup."),
    "repair": ("repair", "Repair the data directory of a single-node cluster."),
    "recover": ("recover", "Rebuild a cluster from one node after losing quorum."),
    "rejoin": ("rejoin", "Rebuild a node's lost term and vote from its peers."),
    "log": ("log", "Inspect the Raft log in a data directory."),
    "snapshot": ("snapshot", "Make a running node write a snapshot now."),
    "backup": ("backup", "Save a backup of a node to FILE."),
    "restore": ("backup", "Restore a backup into a new data directory."),
    "transfer": ("transfer", "Transfer leadership to another node."),
    "member": ("member", "Manage cluster membership."),
    "run": ("run", "Run a command while holding leadership."),
    "lease": ("lease", "Manage leases."),
    "lock": ("lock", "Show locks and elections."),
    "upgrade": ("upgrade", "Confirm that the data is at the current cluster version."),
    "token": ("token", "Manage access tokens."),
    "certificates": ("certificates", "Issue TLS certificates signed by a private CA."),
    "export": ("exporting", "Write all keys, or those with PREFIX, as JSON lines."),
    "import": ("importing", "Write the keys in a FILE of JSON lines."),
}
# Exit status by error class; the first match wins. Any other dengine error exits with 1.
EXIT: tuple[tuple[type[errors.Error], int], ...] = (
    (errors.ConfigError, 2),
    (errors.OutcomeUnknownError, 4),
    (errors.UnavailableError, 3),
    (errors.PartialWriteError, 6),
)


class Root(Group):
    """Resolves subcommands, and reports a dengine error as one message and an exit status."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return sorted([*COMMANDS, *self.commands])

    def get_command(self, ctx: click.Context, name: str) -> click.Command | None:
        if name not in COMMANDS:
            return self.commands.get(name)
        if (module := module_of(name)) is None:
            return missing_command(name)
        function = f"{name}_" if iskeyword(name) else name
        command: click.Command = getattr(later.load(module), function)
        return add_credential_options(command)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        summaries = [
            click.Command(name, help=summary) if module_of(name) else missing_command(name)
            for name, (_, summary) in COMMANDS.items()
        ]
        click.Group(commands=[*summaries, *self.commands.values()]).format_commands(ctx, formatter)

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

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Handle output errors from --help and --version, which print while parsing."""
        try:
            return super().parse_args(ctx, args)
        except OSError as e:
            sys.exit(status_of(e))


def module_of(command: str) -> str | None:
    """Return the name of the command's module, or None if it is not installed."""
    module, _ = COMMANDS[command]
    found = find_spec(f"dengine.cli.{module}")
    return found.name if found else None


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
    """Redact tokens and URLs. Messages quote arguments, which may be in the wrong place."""
    return dengine._security.tokens.redacted(with_shown_addresses(message))


@click.group(
    cls=Root,
    context_settings={"help_option_names": ["-h", "--help"], "token_normalize_func": str.lower},
)
@click.version_option(VERSION, message="dengine %(version)s", help="Print the version and exit.")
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
      6  some keys were changed, and then a request was rejected
      7  `undo` has left keys that were written again later
    """


@root.command()
def version() -> None:
    """Print the version."""
    click.echo(f"dengine {VERSION}")

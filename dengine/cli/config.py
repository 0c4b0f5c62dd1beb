"""`dengine config`: validates configuration files and prints the settings reference."""

import os

import click

import dengine
from dengine._core.node.status import IDEMPOTENCY_RESULT_BYTES
from dengine._node import ports
from dengine._node.datadir import read_meta
from dengine._system.directories import ancestors
from dengine.cli.fsck.scan import lock_holder
from dengine.cli.serve import node_id_option
from dengine.config import Config, load, reference
from dengine.errors import ConfigError

DEFAULT_RATE = 200_000  # writes per second that the default settings allow at least


@click.group()
def config() -> None:
    """Validate configuration files and list the settings."""


@config.command()
@click.argument("file", type=click.Path())
@node_id_option
def check(file: str, node_id: int | None) -> None:
    """Validate a configuration file without starting the node.

    Applies environment variables to FILE as `dengine serve` does. Ports in use and directory
    permissions are reported as warnings.
    """
    c = load(file, {"cluster.node_id": node_id})
    ports.check_protection(c)
    dengine._server.service.check(c)
    if (owner := read_meta(c.cluster.db_root_dir).get("node", 0)) not in (0, c.cluster.node_id):
        raise ConfigError(
            f"cluster.db_root_dir = {c.cluster.db_root_dir}: belongs to node {owner},"
            f" not to node {c.cluster.node_id}; use this node's own directory"
        )
    for warning in startup_warnings(c) + rate_warnings(c):
        click.echo(f"warning: {warning}", err=True)
    host = f"[{c.http.host}]" if ":" in c.http.host else c.http.host
    click.echo(
        f"{file}: ok: node {c.cluster.node_id} of {len(c.cluster.initial_cluster)}, "
        f"{c.raft.persistence.strategy}, {c.raft.read_consistency.default_policy}, "
        f"{'https' if c.tls.certificate else 'http'}://{host}:{c.http.port}, "
        f"health port {c.http.health_port}, Raft {c.cluster.listen_address}"
    )


def startup_warnings(c: Config) -> list[str]:
    """Return problems that would prevent startup for this user, on this machine, right now.

    They are only warnings, because the same file may work elsewhere or later.
    """
    found = []
    directory = os.path.abspath(c.cluster.db_root_dir)
    nearest = next(path for path in ancestors(directory) if os.path.lexists(path))
    if not os.path.isdir(nearest):
        found.append(f"cluster.db_root_dir = {directory}: {nearest} is not a directory")
    elif not os.access(nearest, os.W_OK | os.X_OK):
        found.append(f"cluster.db_root_dir = {directory}: no permission to write to {nearest}")
    try:
        ports.check(c)
    except ConfigError as error:
        # A running node holds its own ports.
        if isinstance(error, ports.NoAddressError) or not lock_holder(directory):
            found.append(str(error))
    return found


def rate_warnings(c: Config) -> list[str]:
    """Return a warning if the settings allow fewer writes than the defaults do."""
    size = c.limits.idempotency_bytes
    retention = c.http.idempotency_retention_ms
    if (rate := size // IDEMPOTENCY_RESULT_BYTES * 1000 // retention) >= DEFAULT_RATE:
        return []
    return [
        f"limits.idempotency_bytes = {size} and http.idempotency_retention_ms = {retention} allow "
        f"{rate:,} writes per second from clients and proxies; for more, raise the first or lower "
        "the second"
    ]


@config.command()
def keys() -> None:
    """List all settings with their defaults and ranges."""
    click.echo(reference(), nl=False)

"""`dengine config`: what a configuration may say, and whether a file is right, as `dengine serve`
would read it now."""

import os
from contextlib import suppress

import click

from dengine._core.inspect.reader import PAGE, slot
from dengine._fsck.scan import lock_holder
from dengine._node import ports
from dengine._system.dirlock import ancestors
from dengine.cli.serve import node_id_option
from dengine.config import Config, load, reference
from dengine.errors import ConfigError


@click.group()
def config() -> None:
    """Look at configurations."""


@config.command()
@click.argument("file", type=click.Path())
@node_id_option
def check(file: str, node_id: int | None) -> None:
    """Say whether a node would start with FILE and the environment, or what is wrong."""
    from dengine._server import service

    c = load(file, {"cluster.node_id": node_id})
    service.check(c)
    if (owner := owner_of(c.cluster.db_root_dir)) not in (0, c.cluster.node_id):
        raise ConfigError(f"cluster.db_root_dir = {c.cluster.db_root_dir}: belongs to node {owner},"
                          f" not to node {c.cluster.node_id}; name the directory of this node")
    for warning in obstacles(c):
        click.echo(f"warning: {warning}", err=True)
    host = f"[{c.http.host}]" if ":" in c.http.host else c.http.host
    click.echo(
        f"{file}: ok: node {c.cluster.node_id} of {len(c.cluster.initial_cluster)}, "
        f"{c.raft.persistence.strategy}, {c.raft.read_consistency.default_policy}, "
        f"{'https' if c.tls.certificate else 'http'}://{host}:{c.http.port}, "
        f"health port {c.http.health_port}, Raft {c.cluster.listen_address}"
    )


def owner_of(directory: str) -> int:
    """The node whose data it holds; 0: none, or it cannot be read."""
    with suppress(OSError, ValueError), open(os.path.join(directory, "meta"), "rb") as meta:
        for _ in range(2):  # copies
            fault, said = slot(meta.read(PAGE))
            if not fault:
                return int(said["node"])
    return 0


def obstacles(c: Config) -> list[str]:
    """What would stop this user from starting the node now. Another user, or the same one on
    another machine or later, may succeed with the same file."""
    found = []
    directory = os.path.abspath(c.cluster.db_root_dir)
    nearest = next(path for path in ancestors(directory) if os.path.lexists(path))
    if not os.path.isdir(nearest):
        found.append(f"cluster.db_root_dir = {directory}: {nearest} is not a directory")
    elif not os.access(nearest, os.W_OK | os.X_OK):
        found.append(f"cluster.db_root_dir = {directory}: this user may not write to {nearest}")
    try:
        ports.check(c)
    except ConfigError as error:
        if isinstance(error, ports.NoAddressError) or not lock_holder(directory):  # else it is running
            found.append(str(error))
    return found


@config.command()
def keys() -> None:
    """Explain every key, with its default and its range."""
    click.echo(reference(), nl=False)

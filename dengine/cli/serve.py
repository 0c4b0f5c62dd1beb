"""`dengine serve`: one node with its HTTP API, until SIGINT or SIGTERM.

Decides the configuration and that its ports are free. All else is `dengine.server`.
"""

import os
import re
import socket
from contextlib import suppress

import click

from dengine import config
from dengine._node import ports
from dengine._system import logs
from dengine.errors import ConfigError


def number_of(ctx: click.Context, param: click.Parameter, value: str | None) -> int | None:
    """Of --node-id. By `hostname`, containers that share one file differ in their names alone."""
    if value != "hostname":
        number: int | None = None if value is None else click.INT(value, param, ctx)
        return number
    host = os.environ.get("HOSTNAME") or socket.gethostname()
    found = re.search("[0-9]+$", host.partition(".")[0])
    if found and int(found[0]):
        return int(found[0])
    why = "ends in 0, and ids begin at 1" if found else "does not end in a number"
    raise ConfigError(
        f"--node-id = hostname: the name of this machine, {host}, {why}: nothing was started; name "
        "it node-1, node-2 and so on (a StatefulSet of Kubernetes does with ordinals.start = 1, "
        "since version 1.27), or give the number")


node_id_option = click.option(
    "--node-id", callback=number_of, metavar="NUMBER|hostname",
    help="This node; `hostname`: the number at the end of this machine's name.")


@click.command()
@click.argument("file", required=False)
@click.option("--config-path", metavar="FILE", help="The same as FILE.")
@node_id_option
@click.option("--host", help="Where the HTTP and health ports bind.")
@click.option("--port", type=int, help="HTTP port.")
@click.option("--health-port", type=int, help="Port of health checks and metrics.")
@click.option("--listen-address", metavar="HOST:PORT", help="Where the Raft listener binds.")
@click.option("--db-root-dir", metavar="DIRECTORY", help="Where the data lies.")
@click.option("--log-level", envvar=logs.VARIABLE, metavar="|".join(logs.LEVELS),
              show_envvar=True)
def serve(file: str | None, config_path: str | None, node_id: int | None, host: str | None,
          port: int | None, health_port: int | None, listen_address: str | None,
          db_root_dir: str | None, log_level: str | None) -> None:
    """Run one node, by its configuration FILE (.toml may be left out).

    Flags win over the environment (DENGINE__SECTION__KEY), which wins over FILE.
    """
    files = [each for each in (file, config_path) if each is not None]
    if len(files) != 1:
        raise click.UsageError("Name one FILE, with or without --config-path; `dengine init` "
                               "writes it.")
    level = logs.setup(log_level)
    settings = config.load(files[0], {
        "http.host": host, "http.port": port, "http.health_port": health_port,
        "cluster.node_id": node_id, "cluster.listen_address": listen_address,
        "cluster.db_root_dir": db_root_dir,
    })  # fmt: skip
    logs.setup(level, settings.cluster.node_id)
    with suppress(ports.NoAddressError):  # reported by the server, with exit status 1
        ports.check(settings)
    from dengine._server import service

    click.get_current_context().exit(service.run(settings, level))

"""`dengine serve`: loads the configuration, checks the ports and runs `dengine._server.service`."""

import os
import re
import socket
from contextlib import suppress

import click

import dengine
from dengine import config
from dengine._model.names import START_FILE
from dengine._node import ports
from dengine._system import logs
from dengine.config._schema import FIELDS
from dengine.errors import ConfigError

# The settings that have a flag, by the name of its parameter.
OVERRIDES = {key.rpartition(".")[2]: key for key, field in FIELDS.items() if field.extra("flag")}


def parse_node_id(ctx: click.Context, param: click.Parameter, value: str | None) -> int | None:
    """Parse --node-id. The value `hostname` lets containers share one configuration file."""
    if value != "hostname":
        number: int | None = None if value is None else click.INT(value, param, ctx)
        return number
    host = os.environ.get("HOSTNAME") or socket.gethostname()
    found = re.search("[0-9]+$", host.partition(".")[0])
    if found and int(found[0]):
        return int(found[0])
    why = "ends in 0, but node IDs start at 1" if found else "does not end in a number"
    raise ConfigError(
        f"--node-id = hostname: the host name {host} {why}; use names such as node-1 and node-2 "
        "(in a StatefulSet, set ordinals.start = 1, available since Kubernetes 1.27), or pass a "
        "number"
    )


node_id_option = click.option(
    "--node-id",
    callback=parse_node_id,
    metavar="NUMBER|hostname",
    help="ID of this node, or `hostname` to use the number at the end of the host name.",
)


@click.command()
@click.argument("file", required=False)
@click.option(
    "--config-path",
    metavar="FILE",
    help="Configuration file, as an alternative to the FILE argument.",
)
@node_id_option
@click.option("--host", help="Address to bind the HTTP and health ports to.")
@click.option("--port", type=int, help="HTTP port for client requests.")
@click.option("--health-port", type=int, help="Port for health checks, metrics and admin requests.")
@click.option("--listen-address", metavar="HOST:PORT", help="Address to listen on for peers.")
@click.option("--db-root-dir", metavar="DIRECTORY", help="Path of the data directory.")
@click.option(
    "--log-level",
    envvar=logs.VARIABLE,
    metavar="|".join(logs.LEVELS),
    show_envvar=True,
    help="Log level.",
)
def serve(
    file: str | None, config_path: str | None, log_level: str | None, **flags: int | str | None
) -> None:
    """Run a node until SIGINT or SIGTERM.

    FILE is the configuration file; the .toml suffix is optional. Options override environment
    variables (DENGINE__SECTION__KEY), which override FILE.
    """
    files = [each for each in (file, config_path) if each is not None]
    if len(files) != 1:
        raise click.UsageError(
            "Specify exactly one FILE, as an argument or with --config-path; "
            "`dengine init` creates one."
        )
    level = logs.setup(log_level)
    settings = config.load(files[0], {OVERRIDES[name]: value for name, value in flags.items()})
    logs.setup(level, settings.cluster.node_id)
    # The ports are not checked for a shared store, whose helper may hold them until the server
    # makes it stop.
    if not os.path.exists(os.path.join(settings.cluster.db_root_dir, START_FILE)):
        with suppress(ports.NoAddressError):  # reported by the server, with exit status 1
            ports.check(settings)
    click.get_current_context().exit(dengine._server.service.run(settings, level))

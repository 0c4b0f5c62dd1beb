"""`dengine init`: generates configuration and deployment files.

This module handles the options, prompts and output, and validates each node's configuration before
writing it. `dengine.cli.deploy` generates the files.
"""

from __future__ import annotations

import os
import re
import shlex
import sys
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, get_args

import click
from click.core import ParameterSource

import dengine
from dengine import config
from dengine._model.names import CA, TOKEN_FILE
from dengine._model.without_core import has_core
from dengine.cli.deploy import program
from dengine.cli.deploy.plan import (
    COMPOSE,
    CONTAINERS,
    HEALTH,
    HTTP,
    KUBERNETES,
    LOCAL,
    PROXY_PORTS,
    RAFT,
    SYSTEMD,
    TARGETS,
    Plan,
)
from dengine.cli.deploy.targets import OPS_TOKEN, Target, targets
from dengine.cli.deploy.templates import write
from dengine.config._schema import Strategy

CERTIFICATE_DAYS = 825
STRATEGIES = get_args(Strategy)
DEFAULT = Plan()
ONLY_FOR = {"image": ("--image", CONTAINERS), "program": ("--program", (SYSTEMD,))}
# A line that only a secure configuration has, of a node, Nginx or HAProxy.
SECURE = re.compile(r"(?mi)^[^#\n]*(certificate( *=| +\S+;)|\brequired *= *true|\bssl crt\b)")
DESCRIPTIONS = {
    LOCAL: "processes in this terminal",
    SYSTEMD: "systemd services",
    COMPOSE: "containers on this machine",
    KUBERNETES: "pods in a Kubernetes cluster",
}


@click.command()
@click.argument("directory", default=".", metavar="[DIR]", type=click.Path())
@click.option(
    "--for",
    "target",
    multiple=True,
    type=click.Choice(TARGETS),
    help="Deployment target. May be repeated.  [default: local, or systemd with --hosts]",
)
@click.option("--nodes", type=int, metavar="1|3|5", help="Number of nodes.  [default: 3]")
@click.option(
    "--hosts",
    default="",
    metavar="HOST[,HOST...]",
    help="Host of each node, as reachable from the others.  [default: all nodes on this machine]",
)
@click.option(
    "--strategy",
    default=DEFAULT.strategy,
    show_default=True,
    type=click.Choice(STRATEGIES, case_sensitive=False),
    metavar="|".join(STRATEGIES),
    help="Acknowledge a write once a majority has it on disk (DiskFirst) or in the page "
    "cache (MemFirst).",
)
@click.option(
    "--data",
    default="",
    metavar="DIRECTORY",
    help="Parent of the nodes' data directories.  [default: DIR/db, or /var/lib/dengine "
    "for systemd]",
)
@click.option(
    "--proxy",
    multiple=True,
    type=click.Choice([*PROXY_PORTS]),
    help="Also generate a configuration for this reverse proxy. May be repeated.",
)
@click.option(
    "--proxy-port",
    default=0,
    metavar="PORT",
    type=click.IntRange(0, 65535),
    help="Port of the first proxy.  [default: 8080 for Nginx, 8090 for HAProxy]",
)
@click.option("--name", default=DEFAULT.name, show_default=True, help="Cluster name.")
@click.option(
    "--port", "http_port", default=HTTP, show_default=True, help="HTTP port for client requests."
)
@click.option(
    "--health-port",
    default=HEALTH,
    show_default=True,
    help="Port for health checks, metrics and admin requests.",
)
@click.option("--raft-port", default=RAFT, show_default=True, help="Port for peer traffic.")
@click.option(
    "--etcd-port",
    default=0,
    help="Port of the etcd API; etcd clients expect 2379.  [default: disabled]",
)
@click.option("--image", default=DEFAULT.image, show_default=True, help="Container image.")
@click.option(
    "--program",
    default="",
    metavar="PATH",
    help="Path of the dengine executable in the systemd unit.  [default: this "
    f"executable, or one in {program.SYSTEM_PREFIX} if services cannot read it]",
)
@click.option(
    "--secure/--insecure",
    default=None,
    help="Enable TLS on all ports, with certificates from a private CA, and require access tokens. "
    "With --insecure, anyone who reaches the ports can read and change all data.  [default: secure "
    "for other machines, for containers, and when replacing secure files]",
)
@click.option(
    "--names",
    default="",
    metavar="HOST[,HOST...]",
    help="Additional host names that clients use, such as a proxy's. They are added to "
    "the certificates and to http.names.",
)
@click.option("--yes", is_flag=True, help="Accept the defaults without prompting.")
@click.option(
    "--force", is_flag=True, help="Overwrite existing files, and allow ports that are in use."
)
def init(directory: str, *, yes: bool, force: bool, **options: Any) -> None:
    """Generate configuration and deployment files.

    Writes the files to DIR (default: the current directory) and prints the commands that lead to a
    first write. In a terminal, and without options, it prompts for the main settings. Nodes that
    share a machine get consecutive port numbers.
    """
    source = click.get_current_context().get_parameter_source
    flags = [name for name in options if source(name) is not ParameterSource.DEFAULT]
    if not yes and not flags and sys.stdin.isatty() and sys.stdout.isatty():
        options |= prompt()
    plan = make_plan(directory=directory, **options)
    plan.check(available=not force)
    if options["secure"] is None:
        plan = replace(plan, secure=plan.is_exposed or (force and replaces_secure_files(plan)))
    outputs = targets(plan)
    texts = {name: text for target in outputs for name, text in target.files.items()}
    for name, text in texts.items():
        if name.endswith(".toml"):
            config.loads(text, name, {} if "node_id" in text else {"cluster.node_id": 1})
    issued, warnings = certificates(plan, outputs) if plan.secure else ({}, [])
    texts |= issued
    write(directory, texts, force=force)
    if LOCAL in plan.targets and plan.is_local and has_core():
        for node in plan.nodes():
            dengine._node.served.mark_new(f"{plan.local_data}/n{node.id}")
    for warning in warnings:
        click.echo(f"warning: {warning}", err=True)
    for name, (flag, users) in ONLY_FOR.items():
        if name in flags and not {*users} & {*plan.targets}:
            click.echo(
                f"warning: {flag} has no effect without --for {' or '.join(users)}", err=True
            )
    print_next_steps(directory, plan, outputs, [*texts])


def prompt() -> dict[str, object]:
    """Prompt for the main choices. All others are available only as options."""
    click.echo("How should the nodes run?")
    for target, what in DESCRIPTIONS.items():
        click.echo(f"  {target:<11} {what}")
    target = click.prompt("Choose", type=click.Choice(TARGETS), default=LOCAL, show_choices=False)
    hosts = ""
    if target == SYSTEMD:
        hosts = click.prompt(
            "Hosts (comma-separated names or addresses; empty for this machine)",
            default="",
            show_default=False,
        )
    nodes = None
    if not hosts:
        answer = click.prompt(
            "Number of nodes (3 tolerate one failure, 5 tolerate two)",
            type=click.Choice(["1", "3", "5"]),
            default="3",
            show_choices=False,
        )
        nodes = int(answer)
    strategy = click.prompt(
        "Acknowledge writes once they are on disk (DiskFirst), or once they are in memory, which "
        "is faster but not safe against power loss (MemFirst)",
        default=DEFAULT.strategy,
        show_choices=False,
        type=click.Choice(STRATEGIES, case_sensitive=False),
    )
    return {"target": (target,), "hosts": hosts, "nodes": nodes, "strategy": strategy}


def make_plan(
    target: tuple[str, ...],
    nodes: int | None,
    hosts: str,
    data: str,
    proxy: tuple[str, ...],
    secure: bool | None,
    names: str,
    **fields: Any,
) -> Plan:
    """Convert the options. The other `fields` already have the names and types of the plan's."""
    machines = split_list(hosts)
    if nodes is not None and machines and nodes != len(machines):
        raise click.UsageError(
            f"--nodes = {nodes}, but --hosts lists {len(machines)}; omit --nodes."
        )
    return Plan(
        count=len(machines) or (DEFAULT.count if nodes is None else nodes),
        hosts=machines,
        targets=tuple(dict.fromkeys(target)) or ((SYSTEMD,) if machines else (LOCAL,)),
        proxies=tuple(dict.fromkeys(proxy)),
        data=os.path.expanduser(data),
        secure=bool(secure),
        names=split_list(names),
        **fields,
    )


def replaces_secure_files(plan: Plan) -> bool:
    """Return whether a file that the plan would overwrite has TLS or requires tokens."""
    for name in (name for target in targets(plan) for name in target.files):
        with suppress(OSError):
            if SECURE.search(Path(plan.directory, name).read_text(errors="replace")):
                return True
    return False


def split_list(text: str) -> tuple[str, ...]:
    return tuple(each.strip() for each in text.split(",") if each.strip())


def certificates(plan: Plan, outputs: list[Target]) -> tuple[dict[str, str], list[str]]:
    """Return the certificate files to write, and warnings.

    The existing CA and usable certificates are kept. Those that expire soon are renewed.
    """
    ca = dengine._security.ca
    directory = Path(plan.directory)
    hosts: dict[str, tuple[str, ...]] = {}
    for target in outputs:
        for name, own in target.hosts.items():
            hosts[name] = hosts.get(name, ()) + own
    specs = [ca.CertSpec(name, own + plan.names) for name, own in hosts.items()]
    if plan.proxies:
        specs.append(ca.CertSpec("proxy", plan.proxy_hosts, peer=False))
    _, authority_key = ca.files(directory, ca.AUTHORITY)
    needed = []
    warnings = []
    for spec in specs:
        is_due = ca.is_due(directory, spec.name)
        if is_due and authority_key.exists():
            needed.append(ca.with_existing_hosts(directory, spec))
        elif not ca.is_usable(directory, spec):
            needed.append(spec)
        elif is_due:
            warnings.append(
                f"{spec.name}.crt expires within {ca.RENEW_DAYS} days; to renew it, "
                "put ca.key back and run this command again"
            )
    return (
        ca.issue(directory, needed, CERTIFICATE_DAYS) if needed else {},
        warnings + ca.warnings_for(directory, needed),
    )


def environment_step(plan: Plan) -> dict[str, list[str]]:
    """Return the step that points the CLI at the nodes, since it defaults to 127.0.0.1."""
    nodes = plan.nodes()
    variables = {
        "DENGINE_ENDPOINT": ",".join(node.url for node in nodes),
        "DENGINE_HEALTH": ",".join(node.url_of(node.health_port) for node in nodes),
    }
    if plan.secure:
        variables[CA] = os.path.abspath(os.path.join(plan.directory, "ca.crt"))
        variables[TOKEN_FILE] = os.path.abspath(os.path.join(plan.directory, OPS_TOKEN))
    return {
        "To use the CLI without these options, point it at the nodes": [
            *(f"export {name}={shlex.quote(value)}" for name, value in variables.items()),
            f"{program.shell_command()} status",
        ]
    }


def print_next_steps(directory: str, plan: Plan, outputs: list[Target], names: list[str]) -> None:
    steps = {what: commands for target in outputs for what, commands in target.steps.items()}
    inside = os.path.normpath(directory)
    if inside == ".":
        click.echo(f"Wrote {', '.join(names)}.")
    else:
        click.echo(f"Wrote {', '.join(names)} into {inside}.")
        steps = {"Change to that directory": [f"cd {shlex.quote(inside)}"], **steps}
    if plan.hosts:
        steps |= environment_step(plan)
    for what, commands in steps.items():
        click.echo(f"\n{what}:\n")
        for command in commands:
            click.echo(f"    {command}")
    if "ca.key" in names:
        click.echo(
            "\nKeep ca.key off the nodes and out of version control: anyone who has it can "
            "impersonate a node."
        )

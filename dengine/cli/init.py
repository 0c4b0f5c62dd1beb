"""`dengine init`: from the installed package to nodes that run.

Decides what is asked, what is said, and that nothing is written which a node would refuse. Which
files there are, `dengine._deploy` decides.
"""
from __future__ import annotations

import os
import shlex
import sys
from pathlib import Path
from typing import Any, get_args

import click
from click.core import ParameterSource

from dengine import config
from dengine._deploy import program
from dengine._deploy.plan import (
    COMPOSE,
    CONTAINERS,
    FRONT,
    HEALTH,
    HTTP,
    KUBERNETES,
    LOCAL,
    RAFT,
    SYSTEMD,
    WAYS,
    Plan,
)
from dengine._deploy.targets import STATE, Way, ways
from dengine._deploy.templates import write
from dengine._model.names import ADMIN_TOKEN_FILE
from dengine.client._auth import CA
from dengine.config._schema import Strategy

CERTIFICATE_DAYS = 825
STRATEGIES = get_args(Strategy)
DEFAULT = Plan()
ONLY_FOR = {"image": ("--image", CONTAINERS), "binary": ("--program", (SYSTEMD,))}
HOW = {
    LOCAL: "processes in this terminal", SYSTEMD: "services of systemd",
    COMPOSE: "containers on this machine", KUBERNETES: "pods in a cluster",
}


@click.command()
@click.argument("folder", default=".", type=click.Path())
@click.option("--for", "way", multiple=True, type=click.Choice(WAYS),
              help="How the nodes run; may be given several times.  [default: local; with --hosts: "
                   "systemd]")
@click.option("--nodes", type=int, metavar="1|3|5", help="How many.  [default: 3]")
@click.option("--hosts", default="", metavar="HOST[,HOST...]",
              help="The machines, as they reach each other.  [default: all nodes run on this one]")
@click.option("--strategy", default=DEFAULT.strategy, show_default=True,
              type=click.Choice(STRATEGIES, case_sensitive=False), metavar="|".join(STRATEGIES),
              help="A write is acknowledged on the disks, or in the page caches, of a majority.")
@click.option("--data", default="", metavar="DIRECTORY",
              help="Where the nodes keep their data.  [default: FOLDER/db; of services: "
                   "/var/lib/dengine]")
@click.option("--proxy", multiple=True, type=click.Choice([*FRONT]),
              help="Also the configuration of a proxy before the nodes.")
@click.option("--name", default=DEFAULT.name, show_default=True, help="Of the cluster.")
@click.option("--port", default=HTTP, show_default=True, help="For reads and writes.")
@click.option("--health-port", default=HEALTH, show_default=True, help="For health checks.")
@click.option("--raft-port", default=RAFT, show_default=True, help="For the other nodes.")
@click.option("--etcd-port", "etcd", default=0,
              help="For clients of etcd's JSON gateway, which expect 2379.  [default: none]")
@click.option("--image", default=DEFAULT.image, show_default=True, help="Of containers.")
@click.option("--program", "binary", default="", metavar="PATH",
              help="The command that systemd starts.  [default: this one, or one in "
                   f"{program.FOR_ALL} where services may not read it]")
@click.option("--secure", is_flag=True, help="TLS on all ports, with certificates of a private "
              "authority, and access only with a token.")
@click.option("--names", default="", metavar="HOST[,HOST...]",
              help="More names by which clients reach the nodes, such as that of a proxy: for the "
                   "certificates, and for http.names.")
@click.option("--yes", is_flag=True, help="Ask nothing: take the defaults.")
@click.option("--force", is_flag=True,
              help="Replace files that are there, and take ports that are in use.")
def init(folder: str, *, yes: bool, force: bool, **chosen: Any) -> None:
    """Write the files with which nodes run into FOLDER, and say how to start them.

    Without flags it asks, in a terminal. Where several nodes are on one machine, each has the next
    port numbers.
    """
    source = click.get_current_context().get_parameter_source
    flags = [name for name in chosen if source(name) is not ParameterSource.DEFAULT]
    if not yes and not flags and sys.stdin.isatty() and sys.stdout.isatty():
        chosen |= asked()
    plan = planned(folder, **chosen)
    plan.check(free=not force)
    made = ways(plan)
    texts = {name: text for way in made for name, text in way.files.items()}
    for name, text in texts.items():
        if name.endswith(".toml"):
            config.loads(text, name, {} if "node_id" in text else {"cluster.node_id": 1})
    if plan.secure:
        texts |= certificates(plan, made)
    write(folder, texts, force=force)
    for name, (flag, users) in ONLY_FOR.items():
        if name in flags and not {*users} & {*plan.ways}:
            click.echo(f"warning: {flag} has no effect without --for {' or '.join(users)}",
                       err=True)
    say(folder, plan, made, [*texts])


def asked() -> dict[str, Any]:
    """The questions that matter; everything else has a flag."""
    click.echo("How are the nodes to run?")
    for way, what in HOW.items():
        click.echo(f"  {way:<11} {what}")
    way = click.prompt("Choose", type=click.Choice(WAYS), default=LOCAL, show_choices=False)
    hosts = ""
    if way == SYSTEMD:
        hosts = click.prompt("On which machines? Names or addresses with commas between them; "
                             "nothing: on this one", default="", show_default=False)
    count = None if hosts else click.prompt(
        "How many nodes? Three go on without one of them, five without two",
        type=click.Choice(["1", "3", "5"]), default="3", show_choices=False)
    strategy = click.prompt(
        "When is a write acknowledged? On disk (DiskFirst), or sooner, in memory that the loss of "
        "power empties (MemFirst)", default=DEFAULT.strategy, show_choices=False,
        type=click.Choice(STRATEGIES, case_sensitive=False))
    return {"way": (way,), "hosts": hosts, "nodes": count and int(count), "strategy": strategy}


def planned(folder: str, *, way: tuple[str, ...], nodes: int | None, hosts: str, data: str,
            proxy: tuple[str, ...], port: int, health_port: int, raft_port: int, binary: str,
            names: str, **same: Any) -> Plan:
    machines = listed(hosts)
    way = tuple(dict.fromkeys(way)) or ((SYSTEMD,) if machines else (LOCAL,))
    if nodes is not None and machines and nodes != len(machines):
        raise click.UsageError(f"--nodes = {nodes}, and --hosts names {len(machines)}: leave "
                               "--nodes out.")
    count = len(machines) or (DEFAULT.count if nodes is None else nodes)
    return Plan(count=count, hosts=machines, ways=way, names=listed(names),
                proxies=tuple(dict.fromkeys(proxy)), http=port, health=health_port, raft=raft_port,
                program=binary, data=os.path.expanduser(data), folder=folder, **same)


def listed(text: str) -> tuple[str, ...]:
    return tuple(each.strip() for each in text.split(",") if each.strip())


def certificates(plan: Plan, made: list[Way]) -> dict[str, str]:
    """The files to write. The folder's authority stays, and so does each certificate that fits."""
    from dengine._security.ca import CertSpec, is_usable, issue  # few need them

    hosts: dict[str, tuple[str, ...]] = {}
    for way in made:
        for name, own in way.hosts.items():
            hosts[name] = hosts.get(name, ()) + own
    wanted = [CertSpec(name, own + plan.names) for name, own in hosts.items()]
    if plan.proxies:
        wanted.append(CertSpec("proxy", plan.proxy_hosts, peer=False))
    missing = [each for each in wanted if not is_usable(Path(plan.folder), each)]
    return issue(Path(plan.folder), missing, CERTIFICATE_DAYS) if missing else {}


def looking(plan: Plan) -> dict[str, list[str]]:
    """Commands ask 127.0.0.1 unless they are told where the nodes are."""
    nodes = plan.nodes()
    told = {"DENGINE_ENDPOINT": ",".join(node.url for node in nodes),
            "DENGINE_HEALTH": ",".join(node.url_of(node.health) for node in nodes)}
    if plan.secure:
        told[CA] = os.path.abspath(os.path.join(plan.folder, "ca.crt"))
    return {"Tell the commands where the nodes are; the cluster begins when all of them run": [
        *(f"export {name}={shlex.quote(value)}" for name, value in told.items()),
        f"{program.typed()} status"]}


def trying(plan: Plan) -> tuple[str, str] | None:
    """What stands before and behind `put KEY VALUE` in a command that reaches the new nodes."""
    first = plan.nodes()[0]
    if not plan.here:
        return None
    if {*plan.ways} <= {*CONTAINERS} and (plan.secure or COMPOSE not in plan.ways):
        return ("docker compose exec n1 dengine" if COMPOSE in plan.ways
                else f"kubectl exec {plan.name}-1 -- dengine"), ""
    if plan.secure:  # the token of a node's operator counts on that node
        there = os.path.abspath(plan.folder)
        data = os.path.abspath(plan.data or (f"{there}/db" if LOCAL in plan.ways else STATE))
        return program.typed(), " " + shlex.join([
            "--endpoint", first.url, "--ca", f"{there}/ca.crt", "--token-file",
            f"{data}/n1/{ADMIN_TOKEN_FILE}"])
    urls = shlex.quote(",".join(node.url for node in plan.nodes()))
    return program.typed(), f" --endpoint {urls}" * (first.url != DEFAULT.nodes()[0].url)


def say(folder: str, plan: Plan, made: list[Way], names: list[str]) -> None:
    steps = {what: commands for way in made for what, commands in way.steps.items()}
    inside = os.path.normpath(folder)
    if inside == ".":
        click.echo(f"Wrote {', '.join(names)}.")
    else:
        click.echo(f"Wrote {', '.join(names)} into {inside}.")
        steps = {"Go there": [f"cd {shlex.quote(inside)}"], **steps}
    if around := trying(plan):
        steps["Try it, in another terminal"] = [around[0] + words + around[1] for words in (
            " put greeting hello", " get greeting")]
    if plan.hosts:
        steps |= looking(plan)
    for what, commands in steps.items():
        click.echo(f"\n{what}:\n")
        for command in commands:
            click.echo(f"    {command}")
    if "ca.key" in names:
        click.echo("\nKeep ca.key away from the nodes and out of version control: it can sign for "
                   "any of them.")

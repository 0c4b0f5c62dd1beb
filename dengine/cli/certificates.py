"""`dengine certificates`: creates a private CA and issues node and client certificates."""

from __future__ import annotations

import json
import re
from pathlib import Path

import click

from dengine._security.ca import (
    AUTHORITY,
    AUTHORITY_DAYS,
    CertSpec,
    files,
    renewal,
    warnings_for,
    write_certificates,
)
from dengine.cli.deploy.plan import is_host

NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")
DEFAULT_DIRECTORY = Path("certs")


@click.command()
@click.argument("nodes", nargs=-1, metavar="[NODE[=HOST,HOST...]]...")
@click.option(
    "--client",
    "clients",
    multiple=True,
    metavar="NAME",
    help="Issue a client certificate (see `dengine token new --for-certificate`). May be repeated.",
)
@click.option(
    "--server",
    "servers",
    multiple=True,
    metavar="NAME[=HOST,HOST...]",
    help="Issue a server-only certificate, for a proxy or for a node with a separate "
    "peer certificate. May be repeated.",
)
@click.option(
    "--out",
    type=click.Path(file_okay=False, path_type=Path),
    metavar="DIR",
    help="Directory for the CA and the new files.  [default: certs, or the current "
    "directory if only that contains a CA, as after `dengine init`]",
)
@click.option(
    "--days",
    type=click.IntRange(1, AUTHORITY_DAYS),
    default=825,
    show_default=True,
    help="Validity period of the certificates, in days.",
)
@click.option(
    "--force",
    is_flag=True,
    help="Overwrite existing certificates. Running nodes reload them within seconds.",
)
def certificates(
    nodes: tuple[str, ...],
    clients: tuple[str, ...],
    servers: tuple[str, ...],
    out: Path | None,
    days: int,
    *,
    force: bool,
) -> None:
    """Issue TLS certificates signed by a private CA.

    Each NODE gets a certificate for the HOSTs at which it is reached, or for its own name if no
    HOST is given. A renewal without a HOST keeps the existing certificate's hosts and purpose. The
    CA is created on the first run and reused afterwards.
    """
    if not nodes and not clients and not servers:
        raise click.UsageError("Specify the nodes, for example: dengine certificates n1 n2 n3")
    specs = [
        *(with_hosts(text, peer=True) for text in nodes),
        *(with_hosts(text, peer=False) for text in servers),
        *map(CertSpec, clients),
    ]
    names = [each.name for each in specs]
    for name in names:
        if not NAME.fullmatch(name):
            raise click.UsageError(
                f"Invalid certificate name {name!r}. Use up to 63 letters, digits, . _ -"
            )
        if name == AUTHORITY:
            raise click.UsageError(f"The name {AUTHORITY} is reserved for the CA.")
        if names.count(name) > 1:
            raise click.UsageError(f"{name} is given twice. Each certificate needs its own name.")
    if out is None:
        use_cwd = has_authority(Path()) and not has_authority(DEFAULT_DIRECTORY)
        out = Path() if use_cwd else DEFAULT_DIRECTORY
    known = has_authority(out)
    renewed = {text for text in (*nodes, *servers) if "=" not in text}
    specs = [renewal(out, each) if each.name in renewed else each for each in specs]
    warnings = warnings_for(out, specs)
    for path in write_certificates(out, specs, days, force=force):
        click.echo(path)
    authority, secret = files(out, AUTHORITY)
    click.echo(
        f"\nSigned by {authority}."
        if known
        else f"\nCreated a new CA, {authority}. To sign with an existing CA, pass its directory "
        "with --out.",
        err=True,
    )
    if peers := [each.name for each in specs if each.hosts and each.peer]:
        click.echo(f"Each node needs {authority} and its own files:\n\n[tls]", err=True)
        for key, path in zip(
            ("certificate", "key", "authority"), (*files(out, peers[0]), authority), strict=True
        ):
            click.echo(f"{key} = {json.dumps(str(path), ensure_ascii=False)}", err=True)
    if servers:
        click.echo(
            "\nReload a proxy to make it use its new certificate. A node that presents a "
            "--server certificate needs its own as tls.peer_certificate.",
            err=True,
        )
    click.echo(f"\nKeep {secret} off the nodes: anyone who has it can impersonate them.", err=True)
    for warning in warnings:
        click.echo(f"warning: {warning}", err=True)


def with_hosts(text: str, *, peer: bool) -> CertSpec:
    name, _, listed = text.partition("=")
    hosts = tuple(re.sub(r"^\[(.+)\]$", r"\1", host) for host in (listed or name).split(","))
    for host in hosts:
        if not is_host(host.removeprefix("*.")):
            raise click.UsageError(
                f"{host!r} is not a valid host. Use NODE or NODE=HOST,HOST with "
                "host names or IP addresses, without ports."
            )
    return CertSpec(name, hosts, peer)


def has_authority(directory: Path) -> bool:
    """Return whether the directory contains a dengine CA.

    A ca.crt alone could be anyone's, so this also requires the CA key or, in case the key was moved
    to safety, the node certificates that `dengine init` writes.
    """
    certificate, key = files(directory, AUTHORITY)
    return certificate.exists() and (key.exists() or any(directory.glob("n*.crt")))

"""`dengine certificates`: a private authority, and the files of a first cluster with TLS."""
from __future__ import annotations

import json
import re
from pathlib import Path

import click

from dengine._security.ca import AUTHORITY, AUTHORITY_DAYS, CertSpec, files, write_certificates
from dengine.config._schema import is_host

NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")
FOLDER = Path("certs")


@click.command()
@click.argument("nodes", nargs=-1, metavar="[NODE[=HOST,HOST...]]...")
@click.option("--client", "clients", multiple=True, metavar="NAME",
              help="A client that is to be known by its certificate: see `dengine token new`.")
@click.option("--server", "servers", multiple=True, metavar="NAME[=HOST,HOST...]",
              help="A certificate that only serves clients: for a proxy, or for a node that has a "
              "separate one for its peers.")
@click.option("--out", type=click.Path(file_okay=False, path_type=Path), metavar="FOLDER",
              help="Where the files go, and the authority is.  [default: certs; this folder if "
              "only it has an authority, as after `dengine init --secure`]")
@click.option("--days", type=click.IntRange(1, AUTHORITY_DAYS), default=825, show_default=True,
              help="How long the certificates count.")
@click.option("--force", is_flag=True, help="Replace certificates that are there; nodes that run "
              "take the new ones within seconds.")
def certificates(nodes: tuple[str, ...], clients: tuple[str, ...], servers: tuple[str, ...],
                 out: Path | None, days: int, *, force: bool) -> None:
    """Make certificates for nodes and clients, signed by a private authority.

    The hosts of a NODE are those under which others reach it; without any its name is one. The
    authority is made at the first call, and signs what later calls ask for.
    """
    if not nodes and not clients and not servers:
        raise click.UsageError("Name the nodes: dengine certificates n1 n2 n3")
    wanted = [*(with_hosts(text, peer=True) for text in nodes),
              *(with_hosts(text, peer=False) for text in servers), *map(CertSpec, clients)]
    names = [each.name for each in wanted]
    for name in names:
        if not NAME.fullmatch(name):
            raise click.UsageError(f"{name!r} cannot name a certificate. Use up to 63 letters, "
                                   "digits, . _ -")
        if name == AUTHORITY:
            raise click.UsageError(f"The name {AUTHORITY} belongs to the authority.")
        if names.count(name) > 1:
            raise click.UsageError(f"{name} is named twice. Each certificate needs its own name.")
    if out is None:
        out = Path() if has_authority(Path()) and not has_authority(FOLDER) else FOLDER
    known = has_authority(out)
    for path in write_certificates(out, wanted, days, force=force):
        click.echo(path)
    authority, secret = files(out, AUTHORITY)
    click.echo(f"\nSigned by {authority}." if known else
               f"\n{authority} is a new authority. To sign with an existing one, name its folder "
               "with --out.", err=True)
    if nodes:
        peer = files(out, names[0])
        shown = {"": files(out, names[len(nodes)]), "peer_": peer} if servers else {"": peer}
        settings = {f"{prefix}{key}": path for prefix, pair in shown.items()
                    for key, path in zip(("certificate", "key"), pair, strict=True)}
        click.echo(f"Each node needs {authority} and its own files:\n\n[tls]", err=True)
        for key, path in (settings | {"authority": authority}).items():
            click.echo(f"{key} = {json.dumps(str(path), ensure_ascii=False)}", err=True)
    click.echo(f"\nKeep {secret} where no node is: whoever has it can be any of them.", err=True)


def with_hosts(text: str, *, peer: bool) -> CertSpec:
    name, _, listed = text.partition("=")
    hosts = tuple(re.sub(r"^\[(.+)\]$", r"\1", host) for host in (listed or name).split(","))
    for host in hosts:
        if not is_host(host.removeprefix("*.")):
            raise click.UsageError(f"{host!r} is no name of a host. Write NODE, or NODE=HOST,HOST "
                                   "with names or addresses, without ports.")
    return CertSpec(name, hosts, peer)


def has_authority(folder: Path) -> bool:
    """`dengine init` writes the nodes' certificates beside its authority, whose key may have
    been taken away. A lone ca.crt may be anybody's."""
    certificate, key = files(folder, AUTHORITY)
    return certificate.exists() and (key.exists() or any(folder.glob("n*.crt")))

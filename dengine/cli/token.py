"""`dengine token`: who may use the ports of the nodes, and for what.

The secret of a token is made here, and no node hears of it. Any node takes these requests.
"""
from __future__ import annotations

import json
import time
import urllib.request
from base64 import b64encode
from collections.abc import Callable
from typing import Any

import click
from rich.table import Column, Table

from dengine import errors
from dengine._security.tokens import OPERATOR_NAME, PERMISSIONS, check_name, hashed, new_token
from dengine.cli.admin import opened, url_of
from dengine.cli.arguments import SECONDS, Group, bytes_of
from dengine.cli.output import console
from dengine.cli.status import HEALTH
from dengine.client._auth import load_credentials

PATH = "/admin/tokens"


def shared(command: Callable[..., None]) -> Callable[..., None]:
    """What every command of the group takes."""
    for option in (
        click.option("--timeout", default=10.0, show_default=True, metavar="SECONDS",
                     type=SECONDS),
        click.option("--health", envvar="DENGINE_HEALTH", default=HEALTH, show_default=True,
                     show_envvar=True, metavar="URL[,URL...]",
                     help="The nodes' health ports; the next is asked if one fails."),
    ):
        command = option(command)
    return command


def rights(command: Callable[..., None]) -> Callable[..., None]:
    helps = {"read": "It may read values.", "write": "It may write and delete.",
             "watch": "It may watch changes.",
             "admin": "It may do everything: change members and tokens, take backups.",
             "backup": "It may take backups, which hold all keys."}
    command = click.option("--prefix", "prefixes", multiple=True, metavar="TEXT",
                           help="For keys that begin so, only. Several may be given.")(command)
    for name in reversed(PERMISSIONS):
        command = click.option(f"--{name}", is_flag=True, help=helps[name])(command)
    return command


@click.group(cls=Group)
def token() -> None:
    """See and change who may use the nodes, with access.required in their configuration.

    The first token is made with that of a node's operator: --token-file DIR/admin.token, in the
    directory of its data.
    """


@token.command()
@click.argument("name", metavar="NAME")
@rights
@click.option("--for-certificate", "certificate", metavar="NAME",
              help="For whoever shows a certificate with this name, instead of a secret.")
@shared
def new(name: str, prefixes: tuple[str, ...], certificate: str | None, health: str, timeout: float,
        **chosen: bool) -> None:
    """Make the token NAME, and print it: it is not shown again.

    Without a right it may only see metrics and the state of the nodes.
    """
    made = "" if certificate else new_token(check_name(name))
    said = wanted(prefixes, chosen) | {"made": int(time.time())}
    said |= {"certificate": certificate} if certificate else {"hash": hashed(made).hex()}
    ask("PUT", f"/{check_name(name)}", health, timeout, said)
    if certificate:
        click.echo(f"whoever shows a certificate for {certificate} is {name}")
    else:
        click.echo(made)


@token.command()
@click.argument("name", metavar="NAME")
@rights
@click.option("--all-keys", is_flag=True, help="Remove its prefixes.")
@shared
def change(name: str, prefixes: tuple[str, ...], health: str, timeout: float, *, all_keys: bool,
           **chosen: bool) -> None:
    """Give the token NAME these rights, and no others.

    It keeps its prefixes, unless --prefix, --all-keys or --admin is given.
    """
    check_name(name)
    if all_keys and prefixes:
        raise click.UsageError("--all-keys and --prefix exclude each other.")
    said = wanted(prefixes, chosen)
    if all_keys:
        said["prefixes"] = []
    elif not (prefixes or chosen["admin"]):  # a node of version 0.2 would drop the prefixes
        for each in ask("GET", "", health, timeout)["tokens"]:
            if each["name"] == name and each["prefixes"]:
                field = "prefixes_base64" if "prefixes_base64" in each else "prefixes"
                said[field] = each[field]
    ask("POST", f"/{name}", health, timeout, said)
    click.echo(f"{name} is changed")


@token.command()
@click.argument("name", metavar="NAME")
@shared
def revoke(name: str, health: str, timeout: float) -> None:
    """Let the token NAME be worth nothing, on all nodes at once."""
    ask("DELETE", f"/{check_name(name)}", health, timeout)
    click.echo(f"{name} is revoked")


@token.command("list")
@click.option("--json", "as_json", is_flag=True, help="For programs.")
@shared
def list_tokens(health: str, timeout: float, *, as_json: bool) -> None:
    """Print all tokens with their rights."""
    found = ask("GET", "", health, timeout)["tokens"]
    if as_json:
        click.echo(json.dumps(found))
        return
    table = Table(*(Column(heading, overflow="fold") for heading in (
        "name", "rights", "prefixes", "certificate", "made")), box=None)
    for each in found:
        table.add_row(each["name"], " ".join(each["rights"]) or "-",
                      " ".join(map(as_word, each["prefixes"])) or "all keys",
                      as_word(each["certificate"]) or "-",
                      time.strftime("%Y-%m-%d", time.gmtime(each["made"])))
    console(wide=True).print(table)


def as_word(text: str) -> str:
    """Quotes a text that has spaces or control characters."""
    return text if text.isprintable() and " " not in text else repr(text)


def wanted(prefixes: tuple[str, ...], chosen: dict[str, bool]) -> dict[str, Any]:
    return {"rights": [name for name in PERMISSIONS if chosen[name]],
            "prefixes_base64": [b64encode(bytes_of(prefix)).decode() for prefix in prefixes]}


def ask(method: str, path: str, health: str, timeout: float, said: Any = None) -> dict[str, Any]:
    """Of the first node that answers. The same change may be asked of several."""
    lost: errors.Error | None = None
    for url in [url_of(text) for text in health.split(",") if text.strip()]:
        request = urllib.request.Request(
            f"{url}{PATH}{path}", None if said is None else json.dumps(said).encode(),
            {"Content-Type": "application/json"}, method=method)
        try:
            with opened(request, timeout) as answer:
                found: dict[str, Any] = json.load(answer)
                return found
        except errors.UnavailableError as error:
            lost = lost or error
        except errors.AccessError as error:
            if not load_credentials().token.startswith(f"{OPERATOR_NAME}."):  # else it may be that of the next node
                raise
            lost = lost or error
    raise lost or errors.ConfigError("--health names no node: nothing was changed")

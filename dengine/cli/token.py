"""`dengine token`: manages access tokens.

Secrets are generated locally and only their hashes are sent. Any node accepts these requests.
"""

from __future__ import annotations

import json
import re
import time
from base64 import b64encode
from collections.abc import Callable, Iterable
from itertools import groupby
from typing import TYPE_CHECKING

import click
from rich.table import Column, Table

from dengine import errors
from dengine._security.tokens import OPERATOR_NAME, PERMISSIONS, check_name, hashed, new_token
from dengine.cli.admin import changing, health_options, open_response
from dengine.cli.arguments import Group, bytes_of
from dengine.cli.clusters import in_one_cluster
from dengine.cli.output import console, make_private_if_file
from dengine.client._auth import load_credentials

if TYPE_CHECKING:
    from dengine.cli.responses import Tokens

PATH = "/admin/tokens"


common_options = health_options(
    10.0, "Time to wait for each node.", "If one fails, the next is tried."
)


def permission_options(command: Callable[..., None]) -> Callable[..., None]:
    helps = {
        "read": "Allow reading keys.",
        "write": "Allow writing and deleting keys.",
        "watch": "Allow watching keys.",
        "admin": "Allow everything, including membership changes, tokens and backups.",
        "backup": "Allow taking backups, which contain all keys.",
    }
    command = click.option(
        "--allow",
        multiple=True,
        metavar="PERMISSION[,...][:PREFIX]",
        help="Allow this under one prefix, such as read,watch:flags/. May be repeated, and "
        "replaces the options above.",
    )(command)
    command = click.option(
        "--prefix",
        "prefixes",
        multiple=True,
        metavar="TEXT",
        help="Restrict to keys with this prefix. May be repeated.",
    )(command)
    for name in reversed(PERMISSIONS):
        command = click.option(f"--{name}", is_flag=True, help=helps[name])(command)
    return command


class PermissionCommand(click.Command):
    """Refuses options whose order suggests that the permissions differ by prefix."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        _, _, given = self.make_parser(ctx).parse_args(args=[*args])
        order = [
            each.name == "prefixes" for each in given if each.name in (*PERMISSIONS, "prefixes")
        ]
        if sum(is_prefix for is_prefix, _ in groupby(order)) > 1:
            raise click.UsageError(
                "Every permission would apply to every --prefix. To let them differ, write "
                "--allow read:a/ --allow write:b/. Otherwise, put the prefixes last.",
                ctx,
            )
        return super().parse_args(ctx, args)


@click.group(cls=Group)
def token() -> None:
    """Manage access tokens.

    Nodes check every token, but refuse requests without one only if access.required is set. To
    create the first one there, use the token in a node's data directory: --token-file
    DIR/admin.token.
    """


@token.command(cls=PermissionCommand)
@click.argument("name", metavar="NAME")
@permission_options
@click.option(
    "--for-certificate",
    "common_name",
    metavar="NAME",
    help="Grant the permissions to the client certificate with this name instead of "
    "generating a secret.",
)
@common_options
def new(
    name: str,
    prefixes: tuple[str, ...],
    allow: tuple[str, ...],
    common_name: str | None,
    health: str,
    timeout: float,
    **chosen: bool,
) -> None:
    """Create a token and print its secret.

    The secret is shown only once. A token without permissions can only read metrics and status.
    """
    if common_name == "":
        raise click.UsageError("--for-certificate must not be empty.")
    secret = "" if common_name else new_token(check_name(name))
    body = permission_fields(prefixes, allow, chosen) | {"made": int(time.time())}
    body |= {"certificate": common_name} if common_name else {"hash": hashed(secret).hex()}
    send("PUT", f"/{check_name(name)}", health, timeout, body)
    if common_name:
        click.echo(f"clients with a certificate for {common_name} now authenticate as {name}")
    else:
        make_private_if_file()
        click.echo(secret)


@token.command(cls=PermissionCommand)
@click.argument("name", metavar="NAME")
@permission_options
@click.option("--all-keys", is_flag=True, help="Remove all prefix restrictions.")
@common_options
def change(
    name: str,
    prefixes: tuple[str, ...],
    allow: tuple[str, ...],
    health: str,
    timeout: float,
    *,
    all_keys: bool,
    **chosen: bool,
) -> None:
    """Replace the permissions of a token.

    The token keeps its prefixes unless --prefix, --allow, --all-keys or --admin is given.
    One that was made with --allow needs one of these.
    """
    check_name(name)
    if all_keys and (prefixes or allow):
        other = "--prefix" if prefixes else "--allow"
        raise click.UsageError(f"--all-keys and {other} are mutually exclusive.")
    body = permission_fields(prefixes, allow, chosen)
    if all_keys:
        body["prefixes"] = []
    send("POST", f"/{name}", health, timeout, body)
    click.echo(f"changed token {name}")


@token.command()
@click.argument("name", metavar="NAME")
@common_options
def revoke(name: str, health: str, timeout: float) -> None:
    """Revoke a token on all nodes.

    A certificate that was bound to it is refused until it gets another token.
    """
    send("DELETE", f"/{check_name(name)}", health, timeout)
    click.echo(f"revoked token {name}")


@token.command("list")
@click.option("--json", "as_json", is_flag=True, help="Print the tokens as JSON.")
@common_options
def list_tokens(health: str, timeout: float, *, as_json: bool) -> None:
    """List all tokens and their permissions."""
    listing = send("GET", "", health, timeout)
    found = listing["tokens"]
    if as_json:
        click.echo(json.dumps(found))
        return
    table = Table(
        *(
            Column(heading, overflow="fold")
            for heading in ("name", "permissions", "prefixes", "certificate", "created")
        ),
        box=None,
    )
    for each in found:
        grants = each.get("allow") or [each]
        table.add_row(
            each["name"],
            "\n".join(" ".join(grant["rights"]) or "-" for grant in grants),
            "\n".join(" ".join(map(as_word, grant["prefixes"])) or "all keys" for grant in grants),
            as_word(each["certificate"]) or "-",
            time.strftime("%Y-%m-%d", time.gmtime(each["made"])),
        )
    console(wide=True).print(table)
    if revoked := listing.get("revoked_certificates"):
        click.echo(f"revoked certificates: {' '.join(map(as_word, revoked))}")


def as_word(text: str) -> str:
    """Quote the text if it contains spaces or control characters."""
    return text if text.isprintable() and " " not in text else repr(text)


def permission_fields(
    prefixes: tuple[str, ...], allow: tuple[str, ...], chosen: dict[str, bool]
) -> dict[str, object]:
    rights = [name for name in PERMISSIONS if chosen[name]]
    if not allow:
        return grant_fields(rights, prefixes)
    if rights or prefixes:
        raise click.UsageError("--allow cannot be combined with other permissions or --prefix.")
    if any(re.search(rf",({'|'.join(PERMISSIONS)})[,:]", each.partition(":")[2]) for each in allow):
        raise click.UsageError("Repeat --allow for each prefix.")
    parts = (each.split(":", 1) for each in allow)
    return {"allow": [grant_fields(names.split(","), prefix) for names, *prefix in parts]}


def grant_fields(rights: list[str], prefixes: Iterable[str]) -> dict[str, object]:
    encoded = [b64encode(bytes_of(prefix)).decode() for prefix in prefixes]
    return {"rights": rights, "prefixes_base64": encoded}


def send(method: str, path: str, health: str, timeout: float, body: object = None) -> Tokens:
    """Send a request to the first node that can list the tokens, and return that list.

    A change must not be left with a stalled node, which could apply it after a later one.
    """
    first_error: errors.Error | None = None
    for url in in_one_cluster(health, timeout):
        target = f"{url}{PATH}{path}"
        try:
            with open_response(f"{url}{PATH}", timeout) as response:
                found: Tokens = json.load(response)
            if method != "GET":
                with changing("token"), open_response(target, timeout, method, body) as response:
                    json.load(response)  # raises unless the whole response arrives
            return found
        except errors.OutcomeUnknownError:
            raise
        except errors.UnavailableError as error:
            first_error = first_error or error
        except errors.AccessError as error:
            # An admin.token is valid on one node only, which may be the next one.
            if not load_credentials().token.startswith(f"{OPERATOR_NAME}."):
                raise
            first_error = first_error or error
    raise first_error or errors.ConfigError("--health must list at least one node")

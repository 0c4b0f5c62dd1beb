"""`connect`: one URL selects a directory or a cluster.

The result of `connect_async` must have no `__await__`, even for a better error message. It would
pass `inspect.isawaitable`, which breaks programs whose factories or callbacks return one.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable
from contextlib import nullcontext
from typing import TYPE_CHECKING, Any, NamedTuple, cast

import dengine
from dengine import _later as later
from dengine._model.names import SOCKET_FILE
from dengine._model.without_core import require_core
from dengine._system.addresses import shown_address, with_shown_addresses
from dengine.errors import ConfigError

if TYPE_CHECKING:
    from dengine.client import Client
    from dengine.client._tasks import AsyncClient
    from dengine.engine import Engine
    from dengine.store import Store

Url = str | os.PathLike[str]
Parser = Callable[[str], object]  # of the value of an option; raises KeyError or ValueError
FORMS = (
    "use a path such as ./data, file:./data, file:///var/lib/app?strategy=MemFirst, "
    "unix:SOCKET, or http://HOST:PORT or https://HOST:PORT with commas between several nodes"
)
SCHEME = r"(?s)(?P<scheme>[A-Za-z][A-Za-z0-9+.-]*):(?P<rest>.*)"
BOOLEANS = {"true": True, "false": False}
DIRECTORY_OPTIONS: dict[str, Parser] = {
    "strategy": {"DiskFirst": "DiskFirst", "MemFirst": "MemFirst"}.__getitem__,
    "count_downtime": BOOLEANS.__getitem__,
}
CLIENT_OPTIONS: dict[str, Parser] = {"timeout": float}


class Target(NamedTuple):
    """A parsed URL, with either a directory or endpoints."""

    directory: str
    endpoints: list[str]
    options: dict[str, Any]  # keyword arguments of `open` or `Client`


def connect(url: Url) -> Store | Client:
    """Return a shared store for a path or `file:` URL, or a Client for an `http(s):` URL.

        dengine.connect("./data")
        dengine.connect("n1.toml")
        dengine.connect("file:///var/lib/app?strategy=MemFirst&count_downtime=false")
        dengine.connect("http://a:8081,b:8081,c:8081?timeout=10")

    A client takes its token and certificates from the environment. Raises ConfigError for any other
    URL. Annotate the result as `Database`.

    All options but `url` are given in the URL's query.

    Args:
        url: A path, the .toml file of a cluster member, a `file:` URL, `unix:SOCKET`, or an `http:`
            or `https:` URL with commas between several nodes.
        strategy: For a `file:` URL: `DiskFirst` or `MemFirst`, as in `open`.
        count_downtime: For a `file:` URL: `true` or `false`, as in `open`.
        timeout: For a client: seconds, as in `Client`.
    """
    directory, endpoints, options = parse(url)
    if endpoints:
        return dengine.client.Client(endpoints, **options)
    require_core(f"a local store ({directory})")
    is_open = os.path.exists(os.path.join(os.fsdecode(directory), SOCKET_FILE))
    with nullcontext() if is_open else dengine._shared.launch.early_helper(directory):
        return dengine.store.open_store(directory, shared=True, **options)


def connect_async(url: Url) -> Engine | AsyncClient:
    """Return a shared Engine or an AsyncClient, for `async with`. See `connect`."""
    directory, endpoints, options = parse(url)
    if endpoints:
        return dengine.client._tasks.AsyncClient(endpoints, **options)
    require_core(f"a local store ({directory})")
    strategy = options.get("strategy")
    overrides = {"cluster.count_downtime": options.get("count_downtime")}
    if directory.endswith(".toml") and not os.path.isdir(directory):
        return dengine.engine.Engine.open(
            directory, shared=True, strategy=strategy, overrides=overrides
        )
    # The same settings as for `connect`. Engine.open has other defaults.
    settings = dengine.config.single(
        directory, strategy=strategy or "DiskFirst", overrides=overrides
    )
    chosen = (dengine.config._schema.STRATEGY,) if strategy else ()
    attachment = dengine._shared.attachment.attachment_for(settings, True, chosen)
    return cast("Engine", dengine.engine._shared.DirectoryEngine(attachment))


def parse(url: Url) -> Target:
    if isinstance(url, os.PathLike):
        return Target(os.fspath(url), [], {})
    if not isinstance(url, str) or not url.strip() or url != url.strip():
        shown = (
            repr(shown_address(url)) if isinstance(url, str) else with_shown_addresses(repr(url))
        )
        raise ConfigError(f"{shown} is not a URL; {FORMS}")
    if ":" not in url or os.path.splitdrive(url)[0]:  # C: is not a scheme on Windows
        return Target(url, [], {})
    if (match := re.fullmatch(SCHEME, url)) is None:
        if re.match(r"[^/]*:(\d+(,|$)|//)", url):
            raise ConfigError(f"the URL has no valid scheme; {FORMS}")
        return Target(url, [], {})
    scheme = match["scheme"].lower()
    rest, _, query = match["rest"].partition("?")
    if scheme == "file":
        path = re.sub(r"^//(localhost)?(?=/)", "", rest)
        if not path or path.startswith("//"):
            raise ConfigError(f"{shown_address(url)!r} names no local directory; {FORMS}")
        return Target(later.urllib.parse.unquote(path), [], options_in(query, DIRECTORY_OPTIONS))
    if scheme == "unix":
        return Target("", [f"unix:{rest}"], options_in(query, CLIENT_OPTIONS))
    if scheme not in ("http", "https"):  # the rest is not shown, as it may contain a password
        raise ConfigError(f"unknown URL scheme {scheme!r}; {FORMS}")
    if not rest.startswith("//") or not all(map(str.strip, rest[2:].split(","))):
        raise ConfigError(f"the URL lacks a host; {FORMS}")
    endpoints = dengine.client._urls.split_endpoints(f"{scheme}://{rest[2:].lstrip()}")
    return Target("", endpoints, options_in(query, CLIENT_OPTIONS))


def options_in(query: str, parsers: dict[str, Parser]) -> dict[str, object]:
    options = {}
    for name, text in later.urllib.parse.parse_qsl(query, keep_blank_values=True):
        try:
            options[name] = parsers[name](text)
        except (KeyError, ValueError):
            is_name = text.strip("=") and re.fullmatch("[A-Za-z_-]{1,20}", name)  # and no token
            shown = name if is_name else "…"
            raise ConfigError(
                f"invalid URL option {shown!r}; a directory takes strategy=DiskFirst|MemFirst and "
                "count_downtime=true|false, and a cluster takes timeout=SECONDS"
            ) from None
    return options

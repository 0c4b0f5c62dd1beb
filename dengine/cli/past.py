"""The options and the sources of the commands that read the past."""

from __future__ import annotations

import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING
from urllib.parse import urlencode

import click
from click.core import ParameterSource

import dengine
from dengine import errors
from dengine._node.past.files import Contents, Source
from dengine._node.past.reading import Archive, Past
from dengine._system.points import Point
from dengine.cli.admin import health_options, open_response
from dengine.cli.arguments import POINT, F
from dengine.cli.clusters import in_one_cluster
from dengine.cli.output import print_error
from dengine.cli.paths import check_directory
from dengine.cli.progress import Bar
from dengine.client import Client

if TYPE_CHECKING:
    from dengine.store._readonly import ReadOnlyStore

TIMEOUT_S = 10.0  # a node without a leader responds after its own 5 s
node_options = health_options(TIMEOUT_S, "Time to wait for each response from a node.")


def interval_options(command: F) -> F:
    since = click.option(
        "--since", required=True, type=POINT, help="Begin with the first change after this point."
    )
    until = click.option(
        "--until", type=POINT, help="End with the last change up to this point.  [default: now]"
    )
    return since(until(command))


@contextmanager
def opened(directory: str | None, health: str, timeout: float) -> Iterator[Past]:
    """Yield the past of a directory, or else of the nodes that respond."""
    with ExitStack() as stack:
        if directory is None:
            archives = of_nodes(in_one_cluster(health, timeout), max(timeout, TIMEOUT_S))
        else:
            check_directory(directory, "health")
            archives = [Archive(stack.enter_context(dengine.store._past.source_of(directory)))]
        yield Past(archives)


@contextmanager
def showing_progress(past: Past, *, hidden: bool = False) -> Iterator[None]:
    with Bar("replay", None, hidden=hidden) as bar:
        past.progress = bar
        try:
            yield
        finally:
            # The bar is hidden, as a cursor may advance later, while something else is shown.
            bar.hidden = True


def of_nodes(urls: list[str], timeout: float) -> list[Archive]:
    """Ask all nodes at once. Raise the error of the first if none responds."""

    def ask(url: str) -> Archive | errors.Error:
        try:
            return Archive(node_source(url, timeout))
        except errors.Error as error:
            return error

    if not urls:
        raise errors.ConfigError("--health must list at least one node")
    with ThreadPoolExecutor(len(urls)) as pool:
        found = [*pool.map(ask, urls)]
    failures = {
        url: each for url, each in zip(urls, found, strict=True) if isinstance(each, errors.Error)
    }
    if len(failures) == len(urls):
        raise min(failures.values(), key=lambda each: isinstance(each, errors.UnavailableError))
    for url, error in failures.items():
        print_error(f"warning: skipping {url}: {errors.without_advice(error)}")
    return [each for each in found if isinstance(each, Archive)]


def node_source(url: str, timeout: float) -> Source:
    def describe() -> Contents:
        with requiring_release(url), open_response(f"{url}/admin/past", timeout) as response:
            contents: Contents = json.load(response)
            # A JSON response without this field raises, and is reported as not from a node.
            _ = contents["bases"]
            return contents

    def read(name: str, offset: int) -> bytes:
        query = urlencode({"name": name, "offset": offset})
        with open_response(f"{url}/admin/past/file?{query}", timeout) as response:
            return response.read()

    return Source(url, describe, read)


@contextmanager
def requiring_release(url: str) -> Iterator[None]:
    try:
        yield
    except errors.RequestError as error:
        # "health_port" is the cause with which a health port rejects an unknown route.
        if error.cause != "health_port":
            raise
        raise errors.RequestError(f"{url} runs a release before 0.11; upgrade it first") from None


def require_same_cluster(past: Past, client: Client) -> None:
    """Raise ConfigError unless the client's nodes are those whose past this is."""
    client._request(dengine.client._commands.batch.LIMITS, None)
    members = {member for each in client._endpoints for member in each.cluster.members}
    if members.isdisjoint(f"{each.contents['incarnation'] >> 32:08x}" for each in past.archives):
        raise errors.ConfigError(
            "--endpoint and --health do not lead to the same cluster, or a proxy drops the header "
            "Dengine-Cluster: nothing was changed; give both options the addresses of its nodes"
        )


def store_at(
    point: Point, directory: str | None, health: str, timeout: float, *, with_machines: bool = False
) -> ReadOnlyStore:
    """Return the store as it was at a point, and say which revision that is."""
    with opened(directory, health, timeout) as past:
        ctx = click.get_current_context()
        if directory is None and is_given(ctx, "endpoint"):
            with Client(ctx.params["endpoint"], timeout) as client:
                require_same_cluster(past, client)
        found = past.resolve(point)
        print_error(f"reading {found}")
        with showing_progress(past):
            is_time = not isinstance(point, int)
            if with_machines and is_time and past.has_commands_at(found.revision):
                raise errors.RequestError(
                    f"state machines ran commands while the store had revision {found.revision}, "
                    "and it is not known which of them came before that time: nothing was written; "
                    f"use --at {found.revision} for their state when that revision was made, or "
                    "restore an earlier backup"
                )
            return dengine.store._readonly.ReadOnlyStore._in_past(
                past, found.revision, directory or ""
            )


def is_given(ctx: click.Context, name: str) -> bool:
    return ctx.get_parameter_source(name) not in (None, ParameterSource.DEFAULT)

"""The option --dir, with which a command works on a data directory instead of a port."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from enum import Enum, auto
from functools import wraps
from typing import TYPE_CHECKING, cast

import click
from click.core import ParameterSource

import dengine
from dengine import _later as later
from dengine import errors
from dengine._model.names import ADMIN_TOKEN_FILE, SERVED_FILE, SOCKET_FILE, TOKEN, TOKEN_FILE
from dengine._model.without_core import require_core
from dengine._system.threads import start_thread
from dengine.cli.arguments import at_option, health_option
from dengine.cli.output import print_error

if TYPE_CHECKING:
    from dengine._system.points import Point
    from dengine.store._shared import SharedStore
    from dengine.store._unshared import Store

IGNORED = "dengine.ignored"  # in click's `meta`: the variables that --dir has unset


class Access(Enum):
    """What a command can use instead of the directory's socket."""

    SOCKET_ONLY = auto()
    # GET loads a closed store, which saves starting a helper. It also accepts a read-only socket.
    GET = auto()
    SCAN = auto()  # loads a closed store
    # PUT uses the open store, which accepts larger values, unless a token is to be checked.
    PUT = auto()
    IMPORT = auto()  # uses the open store, which is created if need be


directory_option = click.option(
    "--dir",
    "directory",
    metavar="DIR",
    type=click.Path(),
    help="Use the store in this data directory. It may be closed, open with shared=True, or served "
    "by `dengine serve`.",
)


@contextmanager
def attached(
    directory: str, instead_of: str = "", *, may_create: bool = False
) -> Iterator[SharedStore]:
    """Open a store with shared=True."""
    require_core("--dir")
    is_new = dengine.cli.paths.check_directory(directory, instead_of, may_create=may_create)
    if is_new:
        with suppress(OSError):
            os.remove(os.path.join(directory, SERVED_FILE))
    with dengine._shared.launch.early_helper(directory):
        # The client that the command needs is imported while the helper is still starting.
        later.load("dengine.client")
        store = dengine.store.open_store(directory, shared=True, lock_timeout=0)
    assert isinstance(store, dengine.store._shared.SharedStore)
    with store:
        if is_new:
            print_error(f"created a new store in {directory}")
        yield store


def load_if_closed(directory: str) -> Store | None:
    """Return the store in read-only mode, or None if a process has it open for writing."""
    with suppress(errors.LockedError):
        return dengine.store.open_store(directory, readonly=True)
    return None


def with_directory(command: Callable[..., None], access: Access) -> Callable[..., None]:
    """Add --dir to a command with an `endpoint`, which it replaces with a socket or a store.

    A command that only reads also gets --at, with which that store is one of the past.
    """

    @wraps(command)
    def run(
        directory: str | None,
        endpoint: str,
        at: Point | None = None,
        health: str = "",
        **arguments: object,
    ) -> None:
        if at is not None:
            require_core("--at")
            if directory is not None:
                dengine.cli.paths.check_directory(directory, "endpoint")
            timeout = cast(float, arguments["timeout"])
            store_at = dengine.cli.past.store_at(at, directory, health, timeout)
            return command(endpoint=store_at, **arguments)
        if (
            click.get_current_context().get_parameter_source("health")
            is ParameterSource.COMMANDLINE
        ):
            raise click.UsageError(
                "--health is only for --at. To read the present, use --endpoint."
            )
        if directory is None:
            if "," in endpoint:
                dengine.cli.endpoints.require_one_cluster(
                    endpoint, cast(float, arguments["timeout"])
                )
            return command(endpoint=endpoint, **arguments)
        require_core("--dir")
        if access in (Access.GET, Access.SCAN):
            dengine.cli.paths.check_directory(directory, "endpoint")
            if (closed := load_if_closed(directory)) is not None:
                return command(endpoint=closed, **arguments)
        with attached(
            directory, "endpoint", may_create=access in (Access.PUT, Access.IMPORT)
        ) as store:
            if store._attachment.read_only and access is not Access.GET:
                raise store._attachment.read_only_error()
            token = os.path.join(directory, ADMIN_TOKEN_FILE)
            ctx = click.get_current_context()
            is_given = ctx.get_parameter_source("token_file") is ParameterSource.COMMANDLINE
            if not (is_given or os.path.exists(token)):
                # The directory has no token, so one in the environment must be meant for some
                # cluster.
                names = os.environ.keys() & {TOKEN, TOKEN_FILE}
                ctx.meta[IGNORED] = {name: os.environ.pop(name) for name in names}
            has_token = os.environ.get(TOKEN) or os.environ.get(TOKEN_FILE)
            if access is Access.IMPORT or (access is Access.PUT and not has_token):
                return command(endpoint=store, **arguments)
            if os.path.exists(token) and not has_token:
                os.environ[TOKEN_FILE] = token
            start_thread(threading.Thread(target=keep_running, args=(store,), daemon=True))
            socket = os.path.join(os.path.abspath(directory), SOCKET_FILE)
            return command(endpoint=f"unix:{socket}", **arguments)

    if access in (Access.GET, Access.SCAN):
        return directory_option(
            at_option(health_option("With --at, the past is read from them.")(run))
        )
    return directory_option(run)


def keep_running(store: SharedStore) -> None:
    """Wait on the store until it is closed, so that its node is restarted if it is killed."""
    with suppress(errors.Error):
        for _ in store.watch(b"\0"):
            pass

"""The option --dir, with which a command works on a data directory instead of a port."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import wraps
from typing import Any

import click
from click.core import ParameterSource

from dengine import errors
from dengine._model.names import ADMIN_TOKEN_FILE, SOCKET_FILE, TOKEN, TOKEN_FILE
from dengine._model.without_core import require_core

directory_option = click.option(
    "--dir",
    "directory",
    metavar="DIR",
    type=click.Path(),
    help="Use the store in this data directory. It may be closed, open with shared=True, or served "
    "by `dengine serve`.",
)


@contextmanager
def attached(directory: str, instead_of: str = "") -> Iterator[Any]:
    """Open an existing store with shared=True. `instead_of` is an option that must not be given."""
    require_core("--dir")
    from dengine._shared.launch import early_helper  # the pure Python wheel lacks these
    from dengine.cli.paths import require_data_directory

    if click.get_current_context().get_parameter_source(instead_of) is ParameterSource.COMMANDLINE:
        raise click.UsageError(f"--dir cannot be combined with --{instead_of}.")
    require_data_directory(directory)
    with early_helper(directory):
        import dengine.client  # noqa: F401 - for the command, while the helper is still loading
        from dengine.store import open_store

        store = open_store(directory, shared=True, lock_timeout=0)
    with store:
        yield store


def with_directory(command: Callable[..., Any]) -> Any:
    """Add --dir to a command with an `endpoint`, which it replaces with the directory's socket."""

    @wraps(command)
    def run(directory: str | None, **arguments: Any) -> Any:
        if directory is None:
            return command(**arguments)
        with attached(directory, "endpoint") as store:
            if store._attachment.read_only and command.__name__ != "get":
                raise store._attachment.read_only_error()
            token = os.path.join(directory, ADMIN_TOKEN_FILE)
            if os.path.exists(token) and not (os.environ.get(TOKEN) or os.environ.get(TOKEN_FILE)):
                os.environ[TOKEN_FILE] = token
            threading.Thread(target=keep_running, args=(store,), daemon=True).start()
            socket = os.path.join(os.path.abspath(directory), SOCKET_FILE)
            return command(**{**arguments, "endpoint": f"unix:{socket}"})

    return directory_option(run)


def keep_running(store: Any) -> None:
    """Wait on the store until it is closed, so that its node is restarted if it is killed."""
    with suppress(errors.Error):
        for _ in store.watch(b"\0"):
            pass

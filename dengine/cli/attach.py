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


def check_directory(directory: str, instead_of: str) -> None:
    """Raise unless it has a store. `instead_of` is an option that must not be given."""
    require_core("--dir")
    from dengine.cli.paths import require_data_directory  # the pure Python wheel lacks it

    if click.get_current_context().get_parameter_source(instead_of) is ParameterSource.COMMANDLINE:
        raise click.UsageError(f"--dir cannot be combined with --{instead_of}.")
    require_data_directory(directory)


@contextmanager
def attached(directory: str, instead_of: str = "") -> Iterator[Any]:
    """Open an existing store with shared=True."""
    check_directory(directory, instead_of)
    from dengine._shared.launch import early_helper

    with early_helper(directory):
        import dengine.client  # noqa: F401 - for the command, while the helper is still loading
        from dengine.store import open_store

        store = open_store(directory, shared=True, lock_timeout=0)
    with store:
        yield store


def load_if_closed(directory: str) -> Any:
    """Return the store in read-only mode, or None if a process has it open for writing."""
    from dengine.store import open_store

    with suppress(errors.LockedError):
        return open_store(directory, readonly=True)
    return None


def with_directory(command: Callable[..., Any]) -> Any:
    """Add --dir to a command with an `endpoint`, which it replaces with the directory's socket.

    A command that only reads gets a closed store itself, so that it starts no helper. `import` gets
    the open store, which accepts larger values than its socket.
    """

    @wraps(command)
    def run(directory: str | None, **arguments: Any) -> Any:
        if directory is None:
            return command(**arguments)
        check_directory(directory, "endpoint")
        name = command.__name__
        if name in ("get", "list", "export") and (store := load_if_closed(directory)) is not None:
            return command(**{**arguments, "endpoint": store})
        with attached(directory, "endpoint") as store:
            if store._attachment.read_only and name != "get":
                raise store._attachment.read_only_error()
            if name == "import_":
                return command(**{**arguments, "endpoint": store})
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

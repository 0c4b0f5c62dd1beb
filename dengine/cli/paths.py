"""Recognizes a data directory by its file names, without loading the core."""

import errno
import os
import socket
from contextlib import suppress
from pathlib import Path

import click
from click.core import ParameterSource

from dengine._model.names import SERVED_FILE, SOCKET_FILE
from dengine._system.ownership import SUBDIRECTORIES
from dengine._system.unix import address_of
from dengine.cli.arguments import DENIED, is_denied
from dengine.errors import StorageError


def check_directory(directory: str, instead_of: str, *, may_create: bool = False) -> bool:
    """Return whether a store is to be created there. Otherwise, raise unless it has one.

    `instead_of` is an option that must not be given.
    """
    if click.get_current_context().get_parameter_source(instead_of) is ParameterSource.COMMANDLINE:
        raise click.UsageError(f"--dir cannot be combined with --{instead_of}.")
    if may_create and is_vacant(directory):
        return True
    require_data_directory(directory)
    return False


def diagnose_path(directory: str) -> str:
    """Return why the path is not a data directory and what to use instead, or "" if it may be."""
    if is_denied(directory):
        return f"could not be read: {DENIED}"
    if not os.path.isdir(directory):
        what = "it is a file" if os.path.lexists(directory) else "no such directory"
        return f"could not be read: {what}; specify a node's data directory"
    if is_node(directory):
        return ""
    above = os.path.dirname(os.path.abspath(directory))
    if os.path.basename(os.path.abspath(directory)) in SUBDIRECTORIES and is_node(above):
        return f"is a subdirectory of the data directory {above}; specify that instead"
    inside = sorted(
        entry.path for entry in os.scandir(directory) if entry.is_dir() and is_node(entry.path)
    )
    return f"is not a data directory; specify one of: {', '.join(inside)}" if inside else ""


def require_data_directory(directory: str) -> None:
    """Raise StorageError unless a node has been started in the directory."""
    if why := diagnose_path(directory):
        raise StorageError(f"{directory} {why}")
    if not os.path.lexists(os.path.join(directory, "meta")) and not is_shared(directory):
        raise StorageError(
            f"{directory} is not a data directory; specify the directory that "
            "contains `meta` and `log`"
        )


def is_vacant(directory: str) -> bool:
    """Return whether the directory is empty or missing. Raise StorageError if it has no parent."""
    if not directory or is_denied(directory):  # "" is usually an unset shell variable
        return False
    if os.path.lexists(directory):
        return not diagnose_path(directory) and {*os.listdir(directory)} <= {SERVED_FILE}
    if not os.path.isdir(parent := Path(directory).parent):
        raise StorageError(f"{parent}: no such directory; create it first, or correct --dir")
    return True


def is_node(directory: str) -> bool:
    return any(os.path.lexists(os.path.join(directory, name)) for name in ("meta", "log"))


def is_shared(directory: str) -> bool:
    """Return whether a node is listening on the directory's socket, also in another container."""
    with (
        suppress(OSError),  # a sandbox may forbid sockets
        socket.socket(socket.AF_UNIX) as probe,
        address_of(os.path.join(directory, SOCKET_FILE)) as address,
    ):
        probe.setblocking(False)
        return probe.connect_ex(address) in (0, errno.EAGAIN)
    return False

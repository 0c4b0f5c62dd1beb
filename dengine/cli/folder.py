"""Detects when the user passes the parent or a subdirectory of a data directory.

This only looks for the names `meta` and `log`, not at their contents.
"""
from __future__ import annotations

import os

import click

from dengine.cli.output import print_error

UNREADABLE = 3  # exit status of the read-only commands


def require_node(directory: str) -> None:
    """Exit if the path is clearly the wrong directory.

    A directory that is empty or has lost its `meta` passes, so that it can be examined.
    """
    if why := diagnose_path(directory):
        print_error(f"{directory} {why}")
        click.get_current_context().exit(UNREADABLE)


def diagnose_path(directory: str) -> str:
    """Return why the path is not a data directory and what to use instead, or "" if it may be."""
    if not os.path.isdir(directory):
        what = "it is a file" if os.path.lexists(directory) else "no such directory"
        return f"could not be read: {what}; specify a node's data directory"
    if is_node(directory):
        return ""
    above = os.path.dirname(os.path.abspath(directory))
    if os.path.basename(os.path.abspath(directory)) in ("log", "snapshot") and is_node(above):
        return f"is a subdirectory of the data directory {above}; specify that instead"
    inside = sorted(entry.path for entry in os.scandir(directory)
                    if entry.is_dir() and is_node(entry.path))
    return f"is not a data directory; specify one of: {', '.join(inside)}" if inside else ""


def is_node(directory: str) -> bool:
    return any(os.path.lexists(os.path.join(directory, name)) for name in ("meta", "log"))

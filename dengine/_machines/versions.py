"""Negotiates command versions during a rolling upgrade of the application.

Each node announces its command versions through the log. A node then submits only versions that
every member supports.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from dengine._machines.base import Method

ANNOUNCE = b"@announce"  # internal command: node, result of its `Versions.announcement`


class Versions:
    """The command versions that each node supports."""

    def __init__(self, methods: Mapping[str, Mapping[str, Method[Any, Any]]]) -> None:
        self.methods = methods  # by machine name, then by method name
        self.known: dict[int, dict[str, list[Any]]] = {}  # announcements by node; replicated
        # Command name -> the newest version that all members support, or 0 if one lacks the
        # command. Empty until `agree` is called, and after each announcement.
        self.agreed: dict[str, int] = {}
        self.unknown: dict[bytes, set[str]] = {}  # command key -> shape parts that a member lacks

    def announcement(self) -> dict[str, list[Any]]:
        """Return this node's versions of each command, and the shape of each version."""
        found: dict[str, list[Any]] = {}
        for machine, methods in self.methods.items():
            for name, method in methods.items():
                if method.changes and not method.retired:
                    found[f"{machine}.{name}"] = sorted({method.version, *method.older})
                    for each in (method, *method.older.values()):
                        found[key_of(machine, name, each.version).decode()] = each.shape
        return found

    def record(self, node: int, announcement: dict[str, list[Any]]) -> None:
        """Apply an ANNOUNCE command."""
        self.known[node] = announcement
        self.agreed = {}

    def agree(self, node: int, members: list[int]) -> dict[str, int]:
        """Compute `agreed` and `unknown`, and return `agreed`. `node` is the ID of this node.

        A member that has not announced yet is assumed to support only the oldest version of each
        command, under its former name if it has one.
        """
        own = self.announcement()
        others = [self.known.get(each) for each in members if each != node]
        renamed = {
            f"{machine}.{method.name}"
            for machine, found in self.methods.items()
            for method in found.values()
            if method.formerly
        }
        self.unknown = {
            name.encode(): {
                part
                for peer in others
                for part in shape
                if peer is not None and part not in peer.get(name, shape)
            }
            for name, shape in own.items()
            if "/" in name
        }
        self.agreed = agreed = {
            name: max(
                {*versions}.intersection(
                    *(
                        versions[: name not in renamed] if peer is None else peer.get(name, ())
                        for peer in others
                    )
                ),
                default=0,
            )
            for name, versions in own.items()
            if "/" not in name
        }
        return agreed


def key_of(machine: str, command: str, version: int) -> bytes:
    """Return the key that identifies a version of a command in the log."""
    return f"{machine}.{command}/{version}".encode()

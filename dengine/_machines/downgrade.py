"""Notices that a node was rolled back to a program that lacks something which its peers still have.

Such a program drops the fields that it does not know, so a state that it saved would lose them for
good. The node therefore keeps its last saved state and all later commands, from which the newer
release can rebuild the state. Everything here is derived from the announcements in that state and
those commands, so it also holds after a restart.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Iterable
from typing import TYPE_CHECKING

from dengine._machines.shapes import SEPARATOR, lacking
from dengine._machines.versions import Announcement, Versions, is_command_key, runnable_commands

if TYPE_CHECKING:
    from dengine._core.calls.machine_loop import CommandContext

MAX_NAMED = 5  # parts in a message

# The key of a command's version, and a part of its `Method.shape`, or "" for the version itself.
Part = tuple[str, str]

log = logging.getLogger("dengine.machines")


class Downgrade:
    """The parts of commands that this node once announced, and its program lacks."""

    def __init__(self, versions: Versions, context: CommandContext) -> None:
        self.versions = versions
        self.context = context
        self.node = 0  # this node's ID; 0 for a Store, which has no peers
        self.supported = parts_of(  # retired and renamed commands are not announced, but can run
            (key.decode(), method.shape) for key, _, method in runnable_commands(versions.methods)
        )
        self.announced = parts_in(versions.announcement())
        self.older_nodes: set[int] = set()  # those that lack a part of this program
        self.lost: set[Part] = set()
        self.announced_by: dict[int, set[Part]] = {}  # the lost parts that each node still has
        self.announced_at = 0  # the command that withdrew this node's announcement of them
        self.reported: set[Part] = set()

    def record(self, node: int, announcement: Announcement) -> None:
        """Apply an ANNOUNCE command."""
        if node == self.node and self.unsupported(self.versions.known.get(node, {})):
            self.announced_at = self.context.number
        self.versions.record(node, announcement)
        self.update()

    def update(self, compare_with_peers: bool = False) -> None:
        """Follow a change of the announcements.

        The node also compares with its peers if it has never announced, as they then assume that
        it has every field.
        """
        found = {node: self.unsupported(each) for node, each in self.versions.known.items()}
        if compare_with_peers or self.node not in found:
            self.lost.update(*found.values())
        else:
            self.lost |= found[self.node]
        self.announced_by = {node: parts & self.lost for node, parts in found.items()}
        self.older_nodes = {
            node
            for node, each in self.versions.known.items()
            if missing(self.announced, parts_in(each))
        }

    def unsupported(self, announcement: Announcement) -> set[Part]:
        return missing(parts_in(announcement), self.supported)

    def parts_in_use(self, peers: list[int]) -> set[Part]:
        """Return the lost parts that one of these nodes still has."""
        return set().union(*(self.announced_by.get(peer, ()) for peer in peers))

    def forget(self) -> None:
        """Call this when a state of this program replaces the saved one."""
        self.lost = set()
        self.announced_by = {}

    def report(self, peers: list[int]) -> None:
        """Log when the node begins or ceases to keep its commands."""
        parts = self.parts_in_use(peers)
        if parts - self.reported:
            log.warning(
                "this program lacks %s, which other nodes have; its results may differ from "
                "theirs; this node keeps all commands so that the newer release can replay them; "
                "deploy that here again, or this release on all nodes",
                describe(parts),
            )
        elif self.reported and not parts:
            log.info("this node saves its state again, without %s", describe(self.reported))
        self.reported = parts

    def report_copy(self, peers: list[int]) -> None:
        log.error(
            "no node with the newer release has sent its state, so this node sends its own, "
            "which lacks %s; the nodes that copy it lose those values",
            describe(self.parts_in_use(peers)),
        )

    def give_up(self, peers: list[int]) -> None:
        """Stop keeping commands for good, because there are too many."""
        log.error(
            "this node cannot keep more commands, and saves its state without %s, which other "
            "nodes have; to return to the newer release, deploy it here with an empty directory "
            "and run `dengine member replace %d`",
            describe(self.parts_in_use(peers)),
            self.node,
        )
        self.supported |= self.lost


def parts_in(announcement: Announcement) -> set[Part]:
    return parts_of((key, shape) for key, shape in announcement.items() if is_command_key(key))


def parts_of(shapes: Iterable[tuple[str, Iterable[object]]]) -> set[Part]:
    return {(key, str(part)) for key, shape in shapes for part in ("", *shape)}


def missing(parts: set[Part], present: set[Part]) -> set[Part]:
    """Return those of `parts` that the program with the parts `present` lacks."""
    shapes = shapes_in(present)
    return {
        (key, part)
        for key, shape in shapes_in(parts).items()
        for part in lacking(shapes[key], shape)
    }


def shapes_in(parts: set[Part]) -> defaultdict[str, set[str]]:
    shapes: defaultdict[str, set[str]] = defaultdict(set)
    for key, part in parts:
        shapes[key].add(part)
    return shapes


def describe(parts: set[Part]) -> str:
    names = []
    for key, part in sorted(parts):
        if not part:
            names.append(f"the command {key}")
        elif (key, "") not in parts:
            field = part.rpartition(SEPARATOR)[2]
            what = f"argument {int(part) + 1}" if part.isdecimal() else f"the field {field}"
            names.append(f"{what} of {key}")
    names = [*dict.fromkeys(names)]
    return ", ".join(names[:MAX_NAMED]) + (" and more" if len(names) > MAX_NAMED else "")

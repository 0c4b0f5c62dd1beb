"""Negotiates command versions during a rolling upgrade of the application.

Each node announces its command versions through the log. A node then submits only versions that
every member supports.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from dengine._machines.base import ENCODER, Method
from dengine._machines.shapes import lacking, without_classes

ANNOUNCE = b"@announce"  # internal command: node, result of its `Versions.announcement`
SOURCE = "@source"
MAX_ANNOUNCED_BYTES = 512 << 10  # beyond this, shapes omit their classes, to fit into a command

# MACHINE.COMMAND -> its versions, MACHINE.COMMAND/VERSION -> that version's `Method.shape`, and
# since release 0.9, MACHINE.@source -> the hash of its module, if that is known.
Announcement = Mapping[str, Sequence[int | str]]


class Versions:
    """The command versions that each node supports."""

    def __init__(
        self, methods: Mapping[str, Mapping[str, Method]], sources: Mapping[str, str]
    ) -> None:
        self.methods = methods  # by machine name, then by method name
        self.sources = sources  # by machine name; see `source_hash`
        self.known: dict[int, Announcement] = {}  # by node; replicated
        # Command name -> the newest version that all members support, or 0 if one lacks the
        # command. Empty until `agree` is called, and after each announcement.
        self.agreed: dict[str, int] = {}
        self.unknown: dict[bytes, set[str]] = {}  # command key -> shape parts that a member lacks

    def commands(self) -> Iterator[tuple[str, str, Method]]:
        """Yield (machine name, current or former name, method) for the commands in use."""
        for machine, methods in self.methods.items():
            for name, method in methods.items():
                if method.changes and not method.retired:
                    yield machine, name, method

    def announcement(self) -> Announcement:
        """Return this node's versions of each command, and the shape of each version."""
        found: dict[str, Sequence[int | str]] = {}
        for machine, name, method in self.commands():
            found[f"{machine}.{name}"] = sorted({method.version, *method.older})
            for each in (method, *method.older.values()):
                found[key_of(machine, name, each.version).decode()] = each.shape
            if self.sources[machine]:
                found[f"{machine}.{SOURCE}"] = [self.sources[machine]]
        if len(ENCODER.encode(found)) <= MAX_ANNOUNCED_BYTES:
            return found
        return {key: without_classes(parts) for key, parts in found.items()}

    def is_announced(self, node: int) -> bool:
        """Return whether the latest announcement of `node` is that of this program."""
        return self.known.get(node) == self.announcement()

    def record(self, node: int, announcement: Announcement) -> None:
        """Apply an ANNOUNCE command."""
        self.known[node] = announcement
        self.agreed = {}

    def load(self, known: dict[int, Announcement]) -> None:
        """Replace all announcements by those of a saved state."""
        self.known = known
        self.agreed = {}

    def agree(self, node: int, members: list[int]) -> dict[str, int]:
        """Compute `agreed` and `unknown`, and return `agreed`. `node` is the ID of this node.

        A member that has not announced yet is assumed to support only the oldest version of each
        command, under its former name if it has one.
        """
        others = [self.known.get(each) for each in members if each != node]
        announced = [peer for peer in others if peer is not None]
        renamed = {
            f"{machine}.{method.name}"
            for machine, found in self.methods.items()
            for method in found.values()
            if method.formerly
        }
        agreed: dict[str, int] = {}
        unknown: dict[bytes, set[str]] = {}
        for machine, name, method in self.commands():
            command = f"{machine}.{name}"
            common = {method.version, *method.older}
            if None in others:
                common = set() if command in renamed else {min(common)}
            common = common.intersection(*(peer.get(command, ()) for peer in announced))
            agreed[command] = max(common, default=0)
            for each in (method, *method.older.values()):
                key = key_of(machine, name, each.version)
                shapes = [{*peer.get(key.decode(), each.shape)} for peer in announced]
                unknown[key] = {part for shape in shapes for part in lacking(shape, each.shape)}
        self.unknown = unknown  # first, as other threads use it for the keys in `agreed`
        self.agreed = agreed
        return agreed


def runnable_commands(
    methods: Mapping[str, Mapping[str, Method]],
) -> Iterator[tuple[bytes, str, Method]]:
    """Yield (key, machine name, method) for all versions of all commands, under all their names."""
    for machine, found in methods.items():
        for command in (each for each in found.values() if each.changes):
            for name in (command.name, *command.formerly):
                for each in (command, *command.older.values()):
                    yield key_of(machine, name, each.version), machine, each


def is_same_program(one: Announcement, other: Announcement) -> bool:
    """Return whether two announcements have the same machines, and no source hash differs."""

    def machines(announcement: Announcement) -> set[str]:
        return {key.partition(".")[0] for key in announcement}

    sources = [key for key in one.keys() & other.keys() if key.endswith(SOURCE)]
    return machines(one) == machines(other) and all(one[key] == other[key] for key in sources)


def key_of(machine: str, command: str, version: int) -> bytes:
    """Return the key that identifies a version of a command in the log."""
    return f"{machine}.{command}/{version}".encode()


def is_command_key(key: str) -> bool:
    """Return whether a key of an announcement is a result of `key_of`."""
    return key.rpartition("/")[2].isdecimal()

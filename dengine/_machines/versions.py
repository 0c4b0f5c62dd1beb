"""What each node's program announces in the log, and which commands the members can all run.

A node submits only versions that every member supports. It runs a logged command only with the
source, and from the initial values, that the members had announced before that command.

An optional argument is always logged, and so are the values of unset fields. Leaving them out would
let a changed default rewrite history.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Mapping, Sequence

from dengine._machines.base import Machine
from dengine._machines.edits import Source, source_of
from dengine._machines.method import ENCODER, Method
from dengine._machines.shapes import lacking, without_classes
from dengine._machines.sources import module_hash

ANNOUNCE = b"@announce"  # internal command: node, result of its `Versions.announcement`
SOURCE = "@source"
HASH = "@hash"
USES = "@uses"
DIGEST = "@digest"
UNDO = "@undo"
INITIAL = ".@initial."
# An announcement beyond this size omits details, so that it fits into a command.
MAX_ANNOUNCED_BYTES = 512 << 10

# MACHINE.COMMAND              its versions
# MACHINE.COMMAND/VERSION      that version's `Method.shape`
# MACHINE.@source              since 0.9, the hash of its module, if that is known
# MACHINE.COMMAND/VERSION@hash since 0.10, that version's `Source.hashes`, where "" is unknown
# MACHINE.COMMAND/VERSION@uses since 0.11, that version's `Source.announced_uses`
# MACHINE.@initial.NAME@hash   since 0.10, the hash of an attribute's initial value
# MACHINE.@initial.NAME@digest since 0.11, the same as digests.py defines it
# MACHINE.@digest              since 0.11, present if the node can compare states by digest
# MACHINE.@undo                since 0.10, present if it undoes refused commands
Announcement = Mapping[str, Sequence[int | str]]


class Versions:
    """The programs of this node and the others."""

    def __init__(
        self,
        machines: Mapping[str, Machine],
        methods: Mapping[str, Mapping[str, Method]],
        initial: Mapping[str, Mapping[str, str]],
        digests: Mapping[str, str],
    ) -> None:
        self.methods = methods  # by machine name, then by method name
        self.initial = initial  # by machine name, the hashes of MACHINE.@initial.NAME
        self.digests = digests  # by MACHINE.@initial.NAME
        self.sources = {name: module_hash(type(each)) for name, each in machines.items()}
        self.undoing = {name for name, each in machines.items() if not each.REFUSALS_CHANGE_NOTHING}
        self.code: dict[str, Source] = {
            key.decode(): source_of(type(machines[name]), each)
            for key, name, each in runnable_commands(methods)
        }
        self.hashes = {key: hash for found in initial.values() for key, hash in found.items()}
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
        found: dict[str, Sequence[int | str]] = {f"{name}.{DIGEST}": [] for name in self.methods}
        for machine, name, method in self.commands():
            found[f"{machine}.{name}"] = sorted({method.version, *method.older})
            for each in (method, *method.older.values()):
                found[key := key_of(machine, name, each.version).decode()] = each.shape
                found[key + HASH] = self.code[key].hashes
                found[key + USES] = self.code[key].announced_uses()
            found |= {key + HASH: [hash] for key, hash in self.initial[machine].items()}
            found |= {key + DIGEST: [self.digests[key]] for key in self.initial[machine]}
            if machine in self.undoing:
                found[f"{machine}.{UNDO}"] = []
            if self.sources[machine]:
                found[f"{machine}.{SOURCE}"] = [self.sources[machine]]
        if len(ENCODER.encode(found)) <= MAX_ANNOUNCED_BYTES:
            return found
        for key, source in self.code.items():
            if key in found:
                found[key + USES] = source.announced_uses(is_brief=True)
        return {key: without_classes(parts) for key, parts in found.items()}

    def is_announced(self, node: int) -> bool:
        """Return whether the latest announcement of `node` is that of this program."""
        return self.known.get(node) == self.announcement()

    def of(self, nodes: Iterable[int]) -> list[Announcement]:
        """Return the announcements of those of the nodes that have made one."""
        return [self.known[node] for node in nodes if node in self.known]

    def differing(self, announcements: list[Announcement]) -> dict[str, str]:
        """Return the initial values and commands for which none of these programs has our code.

        The value of a command is the `same_effect` that would declare the edit, up to its own hash.
        """
        differing = {}
        for key in self.hashes:
            found = hashes_in(announcements, key)
            if found and not any(self.has_hash(each, key) for each in announcements):
                differing[key] = found[0]
        for key, source in self.code.items():
            if edit := source.edit(hashes_in(announcements, key), uses_in(announcements, key)):
                differing[key] = edit
        return differing

    def edited_uses(self, key: str) -> list[str]:
        """Return the names of what a command uses, and an announced program has in another form."""
        announced = uses_in(self.known.values(), key)
        names = {name for each in announced for name in self.code[key].differences(each)}
        return sorted(
            {
                "a decorator" if name == "@" else name.rstrip("=<>").removesuffix("[]")
                for name in names
            }
        )

    def has_hash(self, announcement: Announcement, key: str) -> bool:
        """Return whether a program has our initial value. The hash of 0.10 depends on Python."""
        if key + DIGEST in announcement:
            return self.digests[key] in announcement[key + DIGEST]
        return self.hashes[key] in announcement.get(key + HASH, ())

    def compare_digests(self, members: list[int]) -> bool:
        """Return whether no member runs 0.10. One that has announced nothing reports no state."""
        return all(any(key.endswith(DIGEST) for key in each) for each in self.of(members))

    def undoes_refusals(self, machine: str, peers: list[int]) -> bool:
        key = f"{machine}.{UNDO}"
        return machine in self.undoing and all(key in each for each in self.of(peers))

    def agree(self, node: int, members: list[int], used: Container[bytes] = ()) -> dict[str, int]:
        """Compute `agreed` and `unknown`, and return `agreed`. `node` is the ID of this node.

        A member that has not announced yet is assumed to support only the `used` command keys,
        which it needs for the cluster's log anyway.
        """
        others = [self.known.get(each) for each in members if each != node]
        announced = [peer for peer in others if peer is not None]
        agreed: dict[str, int] = {}
        unknown: dict[bytes, set[str]] = {}
        for machine, name, method in self.commands():
            command = f"{machine}.{name}"
            common = {method.version, *method.older}
            if None in others:
                common = {each for each in common if key_of(machine, name, each) in used}
            common = common.intersection(*(peer.get(command, ()) for peer in announced))
            agreed[command] = max(common, default=0)
            for each in (method, *method.older.values()):
                key = key_of(machine, name, each.version)
                shapes = [{*peer.get(key.decode(), each.shape)} for peer in announced]
                unknown[key] = {part for shape in shapes for part in lacking(shape, each.shape)}
        # `unknown` is set first, because other threads look up the keys of `agreed` in it.
        self.unknown = unknown
        self.agreed = agreed
        return agreed


def hashes_in(announcements: Iterable[Announcement], key: str) -> list[str]:
    return [str(hash) for each in announcements for hash in each.get(key + HASH, ()) if hash]


def uses_in(announcements: Iterable[Announcement], key: str) -> list[Sequence[int | str]]:
    return [each[key + USES] for each in announcements if key + USES in each]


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

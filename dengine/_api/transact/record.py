"""What one run of a transaction's function has read and written, and the `txn` that commits it.

It does no reading itself. Each kind of read has its comparisons, which hold only if the same read
would have the same result at the commit:

    a key                  its revision
    a range with values    its number of keys, and its newest revision
    a range of keys        its number of keys, and that none was created since the read
"""

from __future__ import annotations

import re
from bisect import bisect_left
from collections.abc import Iterable, Sequence
from operator import itemgetter
from typing import Any, NoReturn, NotRequired, TypedDict, TypeVar

from dengine._model.arguments import MAX_KEYS, LeaseOrId, RangeArguments, as_bytes
from dengine._model.names import WAITERS, is_lock, masked
from dengine._model.outcomes import PackedOperations, failure
from dengine._model.types import Bytes, Item
from dengine.errors import RequestError, TooLargeError, UnavailableError

MAX_KEY_BYTES = 4096
NUMBER = rb"\s*[-+]?[0-9]+\s*"  # what the node's `add` accepts
POSITION = r"^[Ii]n (compare|then)\[([0-9]+)\]"  # how an error of `txn` begins
T = TypeVar("T")
Bounds = tuple[bytes, bytes, bytes]  # prefix, start, end
Read = tuple[bytes, bytes, int]  # a key, its value and its mod_revision
Values = dict[bytes, bytes]  # in a range of keys, each value is empty


class RevisionGoneError(UnavailableError):
    """The node no longer has the revision that a reader was using."""


class Fields(TypedDict):
    """The arguments of an operation on one key, as `txn` takes them."""

    key: bytes
    value: NotRequired[bytes]
    n: NotRequired[int]
    ttl: NotRequired[float | None]
    lease: NotRequired[LeaseOrId]


Operation = dict[str, Fields]  # it has one item, under the operation's name


class Record:
    """The read set, the write set and the outcome of one run of the function.

    A read is never replaced by one that overlapped it, as the function may have used its value.

    The commit first deletes the `cleared` ranges, then makes the `writes`, and then the
    `amendments`. That has the effect of the function's order, since a write drops what it undoes.
    """

    def __init__(self) -> None:
        self.reads: dict[bytes, Read | None] = {}
        # This counts the keys that were read together with another one, at the same revision.
        self.read_together = 0
        # Keys that were read as part of a range need no comparisons of their own.
        self.in_ranges: dict[bytes, Read] = {}
        # Each range that was read: its bounds, its number of keys, whether values were read, and
        # the revision to compare with.
        self.ranges: dict[tuple[Bounds, int, bool, int], None] = {}
        # These are the ranges that were read to their end.
        self.known: dict[tuple[Bounds, bool], Values] = {}
        self.cleared: tuple[Bounds, ...] = ()
        self.writes: dict[bytes, bytes | None] = {}  # the last put of each key, or None to delete
        # For each key, these are the adds and touches since its last put or delete. A put with a
        # TTL or a lease is also listed here, as the first operation.
        self.amendments: dict[bytes, list[Operation]] = {}
        self.keeping: Fields | None = None  # a put that leaves the key's lease as it is
        self.is_outdated = False  # a read lost its revision, even if the function caught the error
        self.is_closed = False  # the function has returned
        # The function's result, or its exception, counts only if the reads are still valid.
        self.result: Any = None
        self.error: Exception | None = None

    # ------------------------------------------------------------------------------------- writes
    def write(self, key: Bytes, value: bytes | None) -> None:
        """Record a plain put, or without a value a delete."""
        name = key.encode() if type(key) is str else as_bytes(key)
        if self.is_closed:
            raise closed()
        if self.amendments:
            self.amendments.pop(name, None)
        self.writes[name] = value

    def put_with_options(self, fields: Fields) -> None:
        self.write(fields["key"], fields["value"])
        self.amendments[fields["key"]] = [{"put": fields}]

    def amend(self, operation: str, fields: Fields) -> None:
        """Record an add or a touch, whose effect depends on what the key has at the commit."""
        if self.is_closed:
            raise closed()
        earlier = self.amendments.setdefault(fields["key"], [])
        if earlier and operation == "add" and (last := earlier[-1].get("add")):
            # Adds are merged, since only the first can create the key, and so set its TTL.
            last["n"] += fields["n"]
        else:
            earlier.append({operation: fields})

    def clear(self, bounds: Bounds) -> None:
        if self.is_closed:
            raise closed()
        for changes in self.writes, self.amendments:
            for key in [each for each in changes if is_within(each, bounds)]:
                del changes[key]
        self.cleared += (bounds,)

    def is_cleared(self, key: bytes) -> bool:
        return any(is_within(key, each) for each in self.cleared) and not is_lock(key)

    def put_with_same_lease(self, key: bytes, value: bytes) -> None:
        """Record the only write, a put of a key that was read, which keeps its TTL or lease."""
        self.keeping = {"key": key, "value": value}
        self.writes[key] = value

    # --------------------------------------------------------------------------------------- keys
    def has_key(self, key: bytes) -> bool:
        """Return whether the key's value is known without another read."""
        return (
            key in self.writes
            or key in self.reads
            or key in self.in_ranges
            or (self.is_cleared(key) if self.cleared else False)
        )

    def unknown(self, keys: list[bytes]) -> list[bytes]:
        """Return the keys that have yet to be read, each once."""
        if self.writes or self.reads or self.in_ranges or self.cleared:
            return [key for key in dict.fromkeys(keys) if not self.has_key(key)]
        return [*dict.fromkeys(keys)]

    def add_reads(self, keys: Sequence[bytes], found: Iterable[Read | None]) -> None:
        """Record keys that were read at one revision."""
        before = len(self.reads)
        add_new(self.reads, zip(keys, found, strict=True))
        self.read_together += max(len(self.reads) - before - 1, 0)

    def seen(self, key: bytes) -> bytes | None:
        """Return the value of a key if that needs no read."""
        if key in self.writes or self.amendments or self.cleared:
            return self.value(key, None) if self.has_key(key) else None
        read = self.reads[key] if key in self.reads else self.in_ranges.get(key)
        return read and read[1]

    def value(self, key: bytes, default: T) -> bytes | T:
        """Return the value of a known key, as the transaction sees it."""
        value = None
        if key in self.writes:
            value = self.writes[key]
        elif not (self.cleared and self.is_cleared(key)):
            read = self.reads[key] if key in self.reads else self.in_ranges[key]
            if read is not None:
                _, value, _ = read
        if self.amendments:
            value = self.amended(key, value)
        return default if value is None else value

    def values(self, keys: list[bytes]) -> list[bytes | None]:
        """The same for many keys, with None for those that are missing."""
        if self.is_changed() or self.in_ranges:
            return [self.value(key, None) for key in keys]
        return [read and read[1] for read in map(self.reads.__getitem__, keys)]

    def is_changed(self) -> bool:
        return bool(self.writes or self.amendments or self.cleared)

    def amended(self, key: bytes, value: bytes | None) -> bytes | None:
        """Return what the key's adds make of a value. Raise the error that the commit would."""
        for each in self.amendments.get(key, ()):
            if "add" in each:
                digits = b"0" if value is None else value
                total = int(digits) + each["add"]["n"] if re.fullmatch(NUMBER, digits) else None
                if total is None or not -(2**63) <= total < 2**63:
                    raise failure("NOT_A_NUMBER")
                value = b"%d" % total
        return value

    def mod_revision(self, key: bytes) -> int:
        """Return that of a known key that exists, or 0 if the transaction changes it."""
        is_changed = key in self.writes or key in self.amendments
        read = None if is_changed else self.reads.get(key) or self.in_ranges[key]
        return 0 if read is None else read[2]

    def is_as_read(self, key: bytes, item: Item) -> bool:
        read = self.reads[key]
        return read is not None and read[2] == item.mod_revision

    # ------------------------------------------------------------------------------------- ranges
    def known_range(self, of: RangeArguments, has_values: bool) -> Values | None:
        """Return the result of a range, unless it has yet to be read."""
        bounds = of[:3]
        stored = self.known.get((bounds, True))
        if stored is None and not has_values:
            stored = self.known.get((bounds, False))
        return None if stored is None else self.merged(of, bounds, stored, has_values)

    def add_range(self, of: RangeArguments, found: list[Read], is_whole: bool) -> Values | None:
        """Record a range, or its first keys. Return its result, or None if that needs more keys."""
        stored = {key: value for key, value, _ in found}
        if (selected := self.select(of, stored, is_whole, True)) is None:
            return None
        bounds, result = selected
        found = found[: count_within([*stored], bounds)]
        add_new(self.in_ranges, zip(stored, found, strict=False))
        newest = max(map(itemgetter(2), found), default=0)
        self.ranges[bounds, len(found), True, newest] = None
        return result

    def add_keys(
        self, of: RangeArguments, keys: list[bytes], is_whole: bool, revision: int
    ) -> Values | None:
        """The same for a range without values, which was read at `revision`."""
        if (selected := self.select(of, dict.fromkeys(keys, b""), is_whole, False)) is None:
            return None
        bounds, result = selected
        self.ranges[bounds, count_within(keys, bounds), False, revision] = None
        return result

    def select(
        self, of: RangeArguments, stored: Values, is_whole: bool, has_values: bool
    ) -> tuple[Bounds, Values] | None:
        """Return the part of a range that decides its result, and that result."""
        prefix, start, end, limit, reverse, _ = of
        bounds = prefix, start, end
        read = bounds if is_whole else up_to(next(reversed(stored)), bounds, reverse)
        result = self.merged(of, read, stored, has_values)
        if len(result) == limit:
            return up_to(next(reversed(result)), bounds, reverse), result
        if not is_whole:  # locks or the transaction's deletes have taken up a part of the limit
            return None
        self.known[bounds, has_values] = stored
        return bounds, result

    def merged(
        self, of: RangeArguments, bounds: Bounds, stored: Values, has_values: bool
    ) -> Values:
        """Return the result of a range, given all that is stored within `bounds`."""
        _, _, _, limit, reverse, skip_locks = of
        if not (
            self.is_changed()
            or reverse
            or (limit is not None and len(stored) > limit)
            or (skip_locks and WAITERS in b"".join(stored))
        ):
            # The keys are in the order of the first read, which may have been a reversed one.
            keys = [*stored]
            if keys[:1] <= keys[-1:]:
                return stored
        found = stored.copy()
        if self.cleared:
            found = {key: value for key, value in found.items() if not self.is_cleared(key)}
        for key, value in self.writes.items():
            if is_within(key, bounds):
                found.pop(key, None)
                if value is not None:
                    found[key] = value
        for key, operations in self.amendments.items():
            if is_within(key, bounds) and any("add" in each for each in operations):
                found.setdefault(key, b"0")
        keys = sorted(found, reverse=reverse)
        if skip_locks:
            keys = [key for key in keys if not is_lock(key)]
        result = {key: found[key] for key in keys[:limit]}
        for key in self.amendments.keys() & result.keys() if has_values else ():
            result[key] = self.amended(key, result[key]) or result[key]
        return result

    # ------------------------------------------------------------------------------------- commit
    def txn(self, one_revision: bool) -> tuple[PackedOperations, PackedOperations] | None:
        """Return the comparisons and operations to commit, if any.

        A run that raised writes nothing. Reads need comparing unless they were of one revision.
        """
        if self.error is None and (self.amendments or self.cleared):
            return self.compare(), self.operations()
        if self.error is None and self.writes:
            return self.compare(), [*self.writes.items()]
        if not one_revision and len(self.reads) - self.read_together + len(self.ranges) > 1:
            return self.compare(), []
        return None

    def compare(self) -> PackedOperations:
        """Return the comparisons that validate the read set."""
        comparisons: list[tuple[bytes, int] | dict[str, object]]
        comparisons = [(key, read[2] if read else 0) for key, read in self.reads.items()]
        if self.keeping is not None:
            comparisons.append({"key": self.keeping["key"], "lease": 0})
        for (prefix, start, end), count, has_values, revision in self.ranges:
            bounds = {"prefix": prefix, "start": start, "end": end}
            comparisons.append({**bounds, "count": count})
            if has_values:
                comparisons.append({**bounds, "newest": revision})
            else:
                comparisons.append({**bounds, "created": {"<": revision + 1}})
        return comparisons

    def operations(self) -> PackedOperations:
        deletions = [
            {"delete_range": {"prefix": prefix, "start": start, "end": end or None}}
            for prefix, start, end in self.cleared
        ]
        amendments = [each for operations in self.amendments.values() for each in operations]
        with_options = {each["put"]["key"]: each for each in amendments if "put" in each}
        changes = [with_options.get(key) or (key, value) for key, value in self.writes.items()]
        return [*deletions, *changes, *(each for each in amendments if "put" not in each)]

    def reword(self, error: RequestError) -> None:
        """Make an error of the commit speak of reads and writes, and not of `txn`'s lists."""
        operations = [*map(as_dict, self.operations() if self.error is None else ())]

        def place(match: re.Match[str]) -> str:
            if match[1] == "compare":
                return "in a read"
            [(name, fields)] = operations[int(match[2])].items()
            key = fields.get("key", fields.get("prefix")).decode(errors="backslashreplace")
            return f"in the {name} of {masked(key)!r:.200}"

        message = re.sub(POSITION, place, str(error))
        if isinstance(error, TooLargeError):
            reads = len(self.reads) + 2 * len(self.ranges)
            if reads + len(operations) >= MAX_KEYS:  # a fence counts as one more
                message = (
                    f"a transaction can have at most {MAX_KEYS} reads and writes together, where a "
                    "range counts as two and a fence as one; nothing was changed; split it up"
                )
            elif error.outcome == "TOO_MUCH_AT_ONCE" or error.cause == "transaction_limits":
                # The limit on keys read is half the node's, because the node reads each range
                # twice, once for each comparison.
                message = (
                    "a transaction can read 50000 keys in ranges, and change 10000 keys, including "
                    "those of `delete_range`; nothing was changed; split it up"
                )
            size = sum(
                len(fields.get("key", b"")) + len(fields.get("value", b""))
                for each in operations
                for fields in each.values()
            )
            in_ranges = sum(count for _, count, _, _ in self.ranges)
            message = (
                f"{message.rstrip('.')}. This one has {reads} reads, with {in_ranges} keys in "
                f"ranges, and {len(operations)} writes of {size} bytes"
            )
        error.args = (message, *error.args[1:])

    def contested(self) -> object:
        """Guess what conflicted: a key that was read and written, or else the first read."""
        if key := min(self.reads.keys() & self.writes, default=None):
            return key
        prefixes = [prefix for (prefix, _, _), _, _, _ in self.ranges]
        return next(iter([*self.reads, *prefixes]), None)

    def fail_read(self, error: RevisionGoneError) -> NoReturn:
        self.is_outdated = True
        raise error

    def must_repeat(self) -> bool:
        return self.is_outdated or isinstance(self.error, RevisionGoneError)

    def finish(self) -> Any:
        if self.error is not None:
            raise self.error
        return self.result


def add_new(known: dict[bytes, T], found: Iterable[tuple[bytes, T]]) -> None:
    """Add the reads of keys that have none yet."""
    if known:
        found = [each for each in found if each[0] not in known]
    known.update(found)


def as_dict(operation: Any) -> Any:
    if not isinstance(operation, tuple):
        return operation
    key, value = operation
    return {"delete": {"key": key}} if value is None else {"put": {"key": key, "value": value}}


def count_within(keys: list[bytes], bounds: Bounds) -> int:
    """Return how many keys of a range, in the order of its read, lie in its first part `bounds`."""
    return bisect_left(keys, True, key=lambda key: not is_within(key, bounds))


def is_within(key: bytes, bounds: Bounds) -> bool:
    prefix, start, end = bounds
    return key.startswith(prefix) and key >= start and (not end or key < end)


def up_to(key: bytes, bounds: Bounds, reverse: bool) -> Bounds:
    """Return the part of a range that a reader has passed when it has reached this key."""
    prefix, start, end = bounds
    return (prefix, key, end) if reverse else (prefix, start, after(key))


def after(key: bytes) -> bytes:
    """Return the least key above this one, or an open bound if there is none."""
    if len(key) < MAX_KEY_BYTES:
        return key + b"\0"
    stem = key.rstrip(b"\xff")
    return stem and stem[:-1] + bytes([stem[-1] + 1])


def closed() -> RuntimeError:
    return RuntimeError(
        "a transaction accepts changes only until its function returns; this change was not written"
    )

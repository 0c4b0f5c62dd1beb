"""Checks the linearizability of millions of operations, using the revisions in the responses.

    python -m tests.campaigns.histories.witness HISTORY

Every acknowledged write must have a unique revision, and replaying the writes in that order must
explain every response. An operation that began after another ended must not have a lower revision.
Eventual reads need only return a state that existed, no older than what the same process of the
node returned before. The check takes O(n log n) time and about 120 bytes per operation. The
algorithm is in `_witness`.

There are no false positives, but a violation can be missed: writes with an unknown outcome whose
value was never read are only counted (enough of them, started early enough, with free revisions).
"""

import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from tests.campaigns.histories.history import Operation, read_at, read_header, read_with_offsets

try:
    from tests.campaigns.histories._witness import Found, Replay
except ImportError as error:  # pragma: no cover
    raise ImportError(
        "build it first: DENGINE_TESTS=1 python setup.py build_ext --inplace"
    ) from error


@dataclass(frozen=True)
class Violation:
    """A description of a violation and the operations involved, ordered by start time."""

    what: str
    operations: Sequence[Operation]

    def __str__(self) -> str:
        zero = min((op.start for op in self.operations), default=0)
        lines = [str(shifted(op, zero)) for op in self.operations]
        return "\n  ".join([f"{self.what}:", *lines])


def shifted(op: Operation, zero: int) -> Operation:
    copy = Operation(**{name: getattr(op, name) for name in op.__struct_fields__})
    copy.start -= zero
    copy.end -= zero
    return copy


def check(operations: Sequence[Operation], base: int | None = None) -> Violation | None:
    """Return the first violation of an in-memory history, or None if it is linearizable."""
    replay = Replay(base)
    for i, op in enumerate(operations):
        replay.add(op, i)
    return _verdict(replay, lambda offset: operations[offset])


def check_file(path: Path) -> tuple[int, Violation | None]:
    """Return the number of operations in the file and the first violation, if any."""
    replay = Replay(read_header(path).base)
    add = replay.add
    for offset, op in read_with_offsets(path):
        add(op, offset)
    return len(replay), _verdict(replay, lambda offset: read_at(path, offset))


def _verdict(replay: Replay, fetch: Callable[[int], Operation]) -> Violation | None:
    try:
        replay.check()
    except Found as found:
        what, which = found.args
        involved = [fetch(replay.offset(i)) for i in dict.fromkeys(which) if 0 <= i < len(replay)]
        return Violation(what, sorted(involved, key=lambda op: op.start))
    return None


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    began = time.monotonic()
    operations, violation = check_file(Path(sys.argv[1]))
    print(f"{operations} operations in {time.monotonic() - began:.1f} s")
    if violation:
        sys.exit(f"NOT LINEARIZABLE: {violation}")
    print("linearizable")


if __name__ == "__main__":
    main()

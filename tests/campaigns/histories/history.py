"""The NDJSON format of recorded histories: a header followed by one line per operation.

`witness` and `search` check histories in this format.

Header: `{"dengine_history":1,"base":0,"about":{...}}`. `base` is the store's revision before the
first operation. It is set only if there were no other writers, and every later revision must then
belong to an operation of this history. The keys must not exist beforehand.

Operations are ordered by end time. Fields with default values are omitted.
- `process`: a client with one operation at a time; it takes a new number after an unknown outcome
- `kind`: get, put, delete or cas (a conditional put)
- `key`, `value`: the value written by a put or cas (unique in the history), or read by a get
- `policy`: the read policy of a get: linearizable, lease or eventual
- `expect`: the condition of a cas or delete: the key's mod_revision, 0 if the key must not exist,
  -1 if it must exist, or null for no condition
- `start`, `end`: CLOCK_MONOTONIC in ns, before the request and after the response. For an unknown
  outcome, `end` is when the client gave up, and the operation may still take effect later.
- `outcome`: ok, conflict (the condition failed), missing (no such key), refused (certainly not
  executed) or unknown (applied at most once, at any time after `start`)
- `revision`: the revision of a successful write, or the store's revision for a read or a delete of
  a missing key; 0 for conflict, refused and unknown
- `mod`: the key's mod_revision as reported by a read or a conflict; 0 if the key is missing
- `node`: the node that received the request
- `life`: identifies one process of that node. Within a life, the node's revision never decreases,
  even for eventual reads.
"""

from collections.abc import Iterable, Iterator
from pathlib import Path
from types import TracebackType
from typing import IO, Any, Literal, Self

import msgspec

FORMAT = 1
ANY = -1  # as `expect`: the key must exist
BUFFER = 1 << 20  # file buffer size in bytes
Kind = Literal["get", "put", "delete", "cas"]
Policy = Literal["", "linearizable", "lease", "eventual"]
Outcome = Literal["ok", "conflict", "missing", "refused", "unknown"]


class Operation(msgspec.Struct, omit_defaults=True, kw_only=True, gc=False):
    process: int
    kind: Kind
    key: str
    start: int
    end: int
    outcome: Outcome
    value: str | None = None
    policy: Policy = ""
    expect: int | None = None
    revision: int = 0
    mod: int = 0
    node: int = 0
    life: int = 0

    def __str__(self) -> str:
        """Format the operation for a report. Shift its times first to make them relative."""
        request = f"{self.policy} {self.kind}".strip() + f" {self.key}"
        if self.kind in ("put", "cas"):
            request += f" = {self.value}"
        if self.expect is not None:
            request += {0: " if missing", ANY: " if present"}.get(
                self.expect, f" if at revision {self.expect}"
            )
        result: str = self.outcome
        if self.kind == "get" and self.outcome == "ok":
            result = f"{self.value} of revision {self.mod}"
        elif self.outcome == "conflict":
            result = f"conflict, the key is at {self.mod}"
        if self.revision:
            result += f", {'read at' if self.kind == 'get' else 'revision'} {self.revision}"
        return (
            f"{self.start / 1e6:12.3f} .. {self.end / 1e6:.3f} ms  client {self.process} at node "
            f"{self.node} (life {self.life}): {request} -> {result}"
        )


class Header(msgspec.Struct, kw_only=True):
    dengine_history: int = FORMAT
    base: int | None = None
    about: dict[str, Any] = {}


class Writer:
    """Appends operations to a new file."""

    def __init__(self, path: Path, base: int | None = None, **about: Any) -> None:
        self.file: IO[bytes] = path.open("wb", buffering=BUFFER)
        self.encode = msgspec.json.Encoder().encode_into
        self.line = bytearray()
        self._write(Header(base=base, about=about))

    def _write(self, content: Header | Operation) -> None:
        self.encode(content, self.line)
        self.line += b"\n"
        self.file.write(self.line)

    add = _write

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.file.close()


def write(path: Path, operations: Iterable[Operation], base: int | None = None) -> None:
    with Writer(path, base) as writer:
        for op in operations:
            writer.add(op)


def read_header(path: Path) -> Header:
    with path.open("rb") as file:
        header = msgspec.json.decode(file.readline(), type=Header)
    if header.dengine_history != FORMAT:
        raise ValueError(f"{path}: format {header.dengine_history}, expected {FORMAT}")
    return header


def read_with_offsets(path: Path) -> Iterator[tuple[int, Operation]]:
    """Yield (offset, operation), skipping a partial last line left by a killed recorder."""
    read_header(path)
    decode = msgspec.json.Decoder(Operation).decode
    with path.open("rb", buffering=BUFFER) as file:
        offset = len(file.readline())
        for line in file:
            if not line.endswith(b"\n"):
                return
            yield offset, decode(line)
            offset += len(line)


def read(path: Path) -> list[Operation]:
    return [op for _, op in read_with_offsets(path)]


def read_at(path: Path, offset: int) -> Operation:
    with path.open("rb") as file:
        file.seek(offset)
        return msgspec.json.decode(file.readline(), type=Operation)

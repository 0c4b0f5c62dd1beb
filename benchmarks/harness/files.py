"""An application on each system: a catalogue of typed file records, by status and by owner.

Every change keeps both indexes right in one transaction. A process runs this file alone for one
round, so that it can import the dengine of another checkout.
"""

import json
import sqlite3
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from typing import Any, Protocol

import msgspec

STEP = 500  # records that the load saves in one transaction
DELETE_STEP = 1000
EDITS = 300
WAIT_MS = 60_000


@dataclass
class File:
    path: str
    size: int
    owner: str
    status: str
    changed: datetime
    digest: str


encode, decode = msgspec.json.Encoder().encode, msgspec.json.Decoder(File).decode


def index_keys(file: File | None) -> set[str]:
    if file is None:
        return set()
    return {f"status/{file.status}/{file.path}", f"owner/{file.owner}/{file.path}"}


class Catalogue(Protocol):
    def save(self, files: list[File]) -> None: ...
    def find(self, status: str) -> list[Any]:
        """Return the files with this status, in the order of their paths."""

    def delete(self, folder: str) -> int:
        """Delete some or all files of a folder, and return their number."""

    def close(self) -> None:
        """Leave a server empty for the next round."""


class Dengine:
    def __init__(self, where: str, *, shared: bool = True) -> None:
        import dengine

        self.db: Any = dengine.connect(where) if shared else dengine.open(where)
        self.files = self.db.typed("files/", File)

    def save(self, files: list[File]) -> None:
        def write(txn: Any) -> None:
            view, paths = self.files.within(txn), [file.path for file in files]
            # Release 0.10, which --against may name, reads the keys one by one.
            found = view.get_many(paths) if hasattr(view, "get_many") else map(view.get, paths)
            for old, new in zip(found, files, strict=True):
                before, after = index_keys(old), index_keys(new)
                for key in before - after:
                    del txn[key]
                for key in after - before:
                    txn[key] = b""
                view[new.path] = new

        self.db.transact(write)

    def find(self, status: str) -> list[Any]:
        prefix = f"status/{status}/"
        paths = [key[len(prefix) :].decode() for key in self.db.keys(prefix)]
        parts = (paths[at : at + 10_000] for at in range(0, len(paths), 10_000))
        return [file for part in parts for file in self.files.get_many(part)]

    def delete(self, folder: str) -> int:
        def some(txn: Any) -> int:
            view = self.files.within(txn)
            rows = list(view.items(folder, limit=DELETE_STEP))
            for path, file in rows:
                del view[path]
                for key in index_keys(file):
                    del txn[key]
            return len(rows)

        return self.db.transact(some)

    def close(self) -> None:
        self.db.clear()
        self.db.close()


class SQLite:
    def __init__(self, where: str) -> None:
        self.db = sqlite3.connect(where)
        self.db.executescript(
            """pragma journal_mode = wal; pragma synchronous = full; pragma cache_size = -500000;
            create table files(path primary key, size, owner, status, changed, digest)
                without rowid;
            create index by_status on files(status); create index by_owner on files(owner);"""
        )

    def save(self, files: list[File]) -> None:
        rows = [(f.path, f.size, f.owner, f.status, f.changed.isoformat(), f.digest) for f in files]
        with self.db:
            self.db.executemany("replace into files values(?, ?, ?, ?, ?, ?)", rows)

    def find(self, status: str) -> list[Any]:
        rows = self.db.execute("select * from files where status = ? order by path", (status,))
        return [
            File(path, size, owner, status, datetime.fromisoformat(changed), digest)
            for path, size, owner, status, changed, digest in rows
        ]

    def delete(self, folder: str) -> int:
        with self.db:
            bounds = folder, end_of(folder)
            return self.db.execute(
                "delete from files where path >= ? and path < ?", bounds
            ).rowcount

    def close(self) -> None:
        self.db.close()


class Etcd:
    def __init__(self, where: str) -> None:
        import pyetcd

        host, port = where.split(":")
        options = [("grpc.enable_http_proxy", 0), ("grpc.max_receive_message_length", -1)]
        self.db = pyetcd.client(host, int(port), grpc_options=options)
        self.ops = self.db.transactions

    def read(self, keys: list[str]) -> list[Any]:
        """Return the value and the metadata of each key, or None."""
        _, found = self.db.transaction([], [*map(self.ops.get, keys)], [])
        return [rows[0] if rows else None for rows in found]

    def save(self, files: list[File]) -> None:
        ops, keys = self.ops, [f"files/{file.path}" for file in files]
        unchanged, writes = [], []
        for key, old, new in zip(keys, self.read(keys), files, strict=True):
            before, after = index_keys(old and decode(old[0])), index_keys(new)
            unchanged.append(ops.mod(key) == (old[1].mod_revision if old else 0))
            writes += map(ops.delete, before - after)
            writes += [*(ops.put(each, b"") for each in after - before), ops.put(key, encode(new))]
        assert self.db.transaction(unchanged, writes, [])[0]

    def find(self, status: str) -> list[Any]:
        prefix = f"status/{status}/"
        rows = self.db.get_prefix_response(prefix, keys_only=True).kvs
        keys = [f"files/{row.key[len(prefix) :].decode()}" for row in rows]
        parts = (keys[at : at + 10_000] for at in range(0, len(keys), 10_000))
        return [decode(value) for part in parts for value, _ in self.read(part)]

    def delete(self, folder: str) -> int:
        ops = self.ops
        rows = self.db.get_prefix_response(f"files/{folder}", limit=DELETE_STEP).kvs[:DELETE_STEP]
        unchanged = [ops.mod(row.key) == row.mod_revision for row in rows]
        keys = [key for row in rows for key in (row.key, *index_keys(decode(row.value)))]
        assert not rows or self.db.transaction(unchanged, [*map(ops.delete, keys)], [])[0]
        return len(rows)

    def close(self) -> None:
        for prefix in "files/", "status/", "owner/":
            revision = self.db.delete_prefix(prefix).header.revision
        self.db.compact(revision, physical=True)


class Redis:
    """One sorted set has the index keys, and those of the records, which a deletion must list."""

    def __init__(self, where: str) -> None:
        import redis

        self.db: Any = redis.Redis.from_url(f"redis://{where}")
        # This saves the round trips of redis-py's own transactions.
        self.pipe = self.db.pipeline(transaction=False)

    def read(self, keys: list[Any]) -> list[File | None]:
        """Read the records, and make the next commit fail if one of them changes."""
        self.pipe.pipeline_execute_command("WATCH", *keys)
        return [value and decode(value) for value in self.pipe.mget(keys).execute()[1]]

    def commit(self, *commands: list[Any]) -> None:
        for command in ["MULTI"], *commands, ["EXEC"], ["WAIT", 1, WAIT_MS]:
            self.pipe.pipeline_execute_command(*command)
        assert self.pipe.execute()[-2]

    def names(self, prefix: str, **limit: int) -> list[bytes]:
        return self.db.zrangebylex("index", f"[{prefix}", f"({end_of(prefix)}", **limit)

    def save(self, files: list[File]) -> None:
        keys = [f"files/{file.path}" for file in files]
        records, added, removed = ["MSET"], ["ZADD", "index"], ["ZREM", "index"]
        for key, old, new in zip(keys, self.read(keys), files, strict=True):
            before, after = index_keys(old), index_keys(new)
            records += key, encode(new)
            removed += before - after
            for each in key, *(after - before):
                added += 0, each
        self.commit(*(command for command in (records, added, removed) if len(command) > 2))

    def find(self, status: str) -> list[Any]:
        prefix = f"status/{status}/"
        keys = [b"files/" + name[len(prefix) :] for name in self.names(prefix)]
        return [*map(decode, self.db.mget(keys))]

    def delete(self, folder: str) -> int:
        if keys := self.names(f"files/{folder}", start=0, num=DELETE_STEP):
            names = [name for file in self.read(keys) for name in index_keys(file)]
            self.commit(["DEL", *keys], ["ZREM", "index", *keys, *names])
        return len(keys)

    def close(self) -> None:
        self.commit(["FLUSHDB"])


SYSTEMS: dict[str, Callable[[str], Catalogue]] = {
    "open": lambda where: Dengine(where, shared=False),
    "connect": Dengine,
    "SQLite": SQLite,
    "etcd": Etcd,
    "Redis": Redis,
}


def end_of(folder: str) -> str:
    return folder.removesuffix("/") + "0"


def new_file(n: int) -> File:
    path = f"run{n % 10}/part={n % 97:03}/f{n:07}.parquet"
    changed = datetime.fromtimestamp(1.8e9 + n, UTC)
    return File(path, n * 31, f"team{n % 13}", f"s{n % 23}", changed, f"{n * 2654435761:032x}")


def steps(store: Catalogue, files: list[File]) -> Iterator[tuple[str, float]]:
    """Yield the name of each step, and its seconds per record. Check the results."""
    began = time.perf_counter()
    for at in range(0, len(files), STEP):
        store.save(files[at : at + STEP])
    yield "load", (time.perf_counter() - began) / len(files)

    store.find("s6")  # imports what a range needs
    began = time.perf_counter()
    found = store.find("s7")
    yield "find", (time.perf_counter() - began) / len(found)
    assert found == sorted((f for f in files if f.status == "s7"), key=lambda f: f.path)

    edited = [replace(file, status="done") for file in files[:: max(1, len(files) // EDITS)]]
    began = time.perf_counter()
    for file in edited:
        store.save([file])
    yield "edit one record", (time.perf_counter() - began) / len(edited)
    assert store.find("done") == sorted(edited, key=lambda f: f.path)

    began = time.perf_counter()
    deleted = sum(iter(lambda: store.delete("run3/"), 0))
    yield "delete", (time.perf_counter() - began) / deleted
    assert deleted == len(files[3::10])
    assert not any(file.path.startswith("run3/") for file in store.find("s7"))


def main(system: str, where: str, records: int) -> None:
    store = SYSTEMS[system](where)
    store.save([new_file(0)])  # connects, and imports what it needs
    times = dict(steps(store, [*map(new_file, range(records))]))
    store.close()
    print(json.dumps(times))


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], int(sys.argv[3]))

"""`dengine backup` and `restore`. A backup is a copy of a snapshot file."""

from __future__ import annotations

import os
import re
import shutil
import struct
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from typing import TYPE_CHECKING, BinaryIO

import click

import dengine
from dengine import config as configuration
from dengine import errors
from dengine._core.calls.machines import attach_runner, get_machine_log
from dengine._core.calls.store import LocalStore
from dengine._core.inspect.reader import Reader
from dengine._core.node import control, readonly
from dengine._core.node.restore import restore as restore_snapshot
from dengine._core.snapshot.file import has_foreign_header
from dengine._model.names import HOLDER_FILE, SERVED_FILE
from dengine._node.datadir import Directory, Setup, setup_of
from dengine._node.downtime import Offsets, write_offsets
from dengine._node.snapshot_request import SnapshotRequest, newest_snapshot
from dengine._security.audit import leave_for_next_start, line_of
from dengine._system import stdio
from dengine._system.backend import fsync
from dengine._system.directories import sync_directory
from dengine._system.files import Files
from dengine._system.paths import user_path
from dengine.cli.admin import open_response
from dengine.cli.arguments import DENIED, at_option, is_denied, seconds_option
from dengine.cli.attach import attached, directory_option, load_if_closed
from dengine.cli.clusters import in_one_cluster
from dengine.cli.directory import signals_raise, writable
from dengine.cli.fsck.scan import lock_holder
from dengine.cli.output import discard_output, make_private_if_file, print_error
from dengine.cli.paths import is_shared, require_data_directory
from dengine.cli.progress import Bar
from dengine.cli.snapshot import request_snapshot
from dengine.cli.transfer import PROBE_S

if TYPE_CHECKING:
    from dengine._system.points import Point
    from dengine.store._unshared import Store

CHUNK_BYTES = 1 << 20
HEADER_BYTES = 4096  # of a snapshot; a compressed backup can be shorter
INDEX = slice(32, 40)  # the bytes of SnapshotHeader.index, see _core/snapshot/file.pxd
FRAME = struct.Struct("<4xI4xB3x")  # `stored` and `kind` of a SnapshotFrame
STATE_FRAMES = (6, 7)  # STATES and COMMANDS
LAST_FRAMES = (2, 3)  # the keys and the footer, which follow all other kinds
SNAPSHOT_POLL_S = 0.005  # poll interval while a snapshot is being written
COPY = "restore.new"  # temporary copy of a backup read from standard input, in the new directory
URL = re.compile(r"\w+://.*|(\[[^/]+\]|[^/:]*):[0-9]+(/.*)?")


@click.command()
@click.argument("source", metavar="DIR|URL[,URL...]")
@click.argument("file", type=click.Path(), required=False, metavar="FILE")
@directory_option
@at_option
@seconds_option("--timeout", 300.0, "Time to wait for each response from the node.")
@click.option(
    "--allow-stale",
    is_flag=True,
    help="If no node can confirm that it has all acknowledged writes, use the newest.",
)
def backup(
    source: str,
    file: str | None,
    directory: str | None,
    at: Point | None,
    timeout: float,
    *,
    allow_stale: bool,
) -> None:
    """Save a backup of a node to FILE.

    URL is the health endpoint of a running node. Of several, the first that has all acknowledged
    writes is used. If none can confirm that, the command exits with status 3.

    DIR, or --dir, is the data directory of a store that is closed, open with shared=True, or served
    by `dengine serve`. FILE appears only after the backup has been synced to disk and verified. If
    FILE is -, the backup is written to standard output and verified on restore.

    With --at, it is an ordinary backup of the store as it was when that revision was made.
    """
    if directory is not None:
        if file is not None:
            raise click.UsageError("--dir cannot be combined with DIR or URL.")
        source, file = directory, source
    if file is None:
        raise click.UsageError("Missing argument 'FILE'.")
    require_source(source)
    chunks = (
        chunks_of(source, timeout, allow_stale) if at is None else chunks_at(source, at, timeout)
    )
    if file == "-":
        to_output(chunks)
        return
    file = user_path(file, "backup")
    if os.path.isdir(file):
        raise errors.StorageError(
            f"{file} is a directory; specify a new file, such as "
            f"{os.path.join(file, 'dengine.backup')}"
        )
    if os.path.lexists(file):
        raise errors.StorageError(f"{file} exists; choose another file name")
    with signals_raise():
        if at is not None:
            save(file, lambda new: write_store(store_at(source, at, timeout), new))
        elif os.path.isdir(source):
            save(file, lambda new: from_directory(source, new, allow_stale))
        else:
            save(file, lambda new: write_chunks(chunks, new))


def require_source(source: str) -> None:
    """Raise StorageError unless the source is a directory or looks like a URL."""
    if os.path.isdir(source) or (
        URL.fullmatch(source.partition(",")[0]) and not os.path.lexists(source)
    ):
        return
    if is_denied(source):
        raise errors.StorageError(f"{source}: {DENIED}")
    what = "is a file" if os.path.lexists(source) else "does not exist"
    raise errors.StorageError(
        f"{source} {what}; specify a node's data directory, or the health "
        "port of a running node as http://HOST:PORT"
    )


def to_output(chunks: Iterator[bytes]) -> None:
    if "stdout" in stdio.closed or sys.stdout.isatty():
        raise click.UsageError(
            "-: cannot write a backup to a terminal; redirect the output with > FILE or | PROGRAM."
        )
    make_private_if_file()
    out = sys.stdout.buffer
    total = 0
    for chunk in chunks:
        try:
            out.write(chunk)
            out.flush()
        except OSError as error:
            discard_output(sys.stdout)
            raise errors.StorageError(
                "the backup is incomplete and must be discarded: cannot "
                f"write to standard output: {error.strerror}"
            ) from None
        total += len(chunk)
    click.echo(f"standard output: {total} bytes", err=True)


def save(file: str, write: Callable[[str], None]) -> None:
    """Have `write` fill a temporary file, and publish that once it is synced and verified."""
    new = ""
    try:
        where, name = os.path.split(os.path.abspath(file))
        fd, new = tempfile.mkstemp(".new", name + ".", where)
        os.close(fd)
        write(new)
        with open(new, "rb") as written:
            fsync(written.fileno())
        summary = verified(new)
        publish(new, file)
        sync_directory(where)
    except FileExistsError:
        raise errors.StorageError(
            f"{file} was created during the backup and was not overwritten; "
            "choose another file name"
        ) from None
    except FileNotFoundError:
        raise errors.StorageError(f"cannot write {file}: no such directory: {where}") from None
    except OSError as error:
        raise errors.StorageError(
            f"cannot write {file}: {error.strerror}; check the path and the free space"
        ) from None
    finally:
        with suppress(FileNotFoundError):
            os.unlink(new)
    click.echo(f"{file}: {summary}")


def verified(file: str) -> str:
    """Read a whole backup, and say what it holds. Raise CorruptionError."""
    with Bar("verify", os.path.getsize(file)) as bar:
        info = Reader().snapshot(os.fsencode(file), bar)
    contents = describe_contents(file, info["keys"])
    return f"{contents}, revision {info['revision']}, {info['size']} bytes"


def describe_contents(file: str, keys: int) -> str:
    """Say what a verified backup holds. The data of state machines does not count as keys."""
    with open(file, "rb") as backup:
        stored, kind = HEADER_BYTES, 0
        while kind not in (*STATE_FRAMES, *LAST_FRAMES):
            backup.seek(stored, os.SEEK_CUR)
            stored, kind = FRAME.unpack(backup.read(FRAME.size))
    if kind in LAST_FRAMES:
        return f"{keys} keys"
    return f"{keys} keys and state machine data" if keys else "state machine data"


def publish(new: str, file: str) -> None:
    """Move `new` to `file`. Raise FileExistsError if `file` exists.

    Without hard links this falls back to a rename, which overwrites an existing file.
    """
    try:
        os.link(new, file)
    except FileExistsError:
        raise
    except OSError:
        os.rename(new, file)


def write_chunks(chunks: Iterator[bytes], new: str) -> None:
    with open(new, "wb") as out:
        out.writelines(chunks)


def store_at(source: str, at: Point, timeout: float) -> Store:
    store = dengine.cli.past.store_at(
        at, source if os.path.isdir(source) else None, source, timeout, with_machines=True
    )
    if not readonly.is_formed(store._driver):
        raise errors.RequestError(
            "no key had been written at that point, and the past has a point only for each change "
            "of keys; choose a later one"
        )
    return store


def closed_store(directory: str) -> Store | None:
    """Load a store, unless it is open or has never served."""
    require_data_directory(directory)
    store = load_if_closed(directory)
    return store if store is not None and readonly.is_formed(store._driver) else None


def save_in(store: Store, scratch: str) -> str:
    """Write a snapshot of a loaded store into an empty directory, and return its path."""
    readonly.save(store._driver, os.fsencode(scratch))
    return os.path.join(scratch, *os.listdir(scratch))


def write_store(store: Store, new: str) -> None:
    with tempfile.TemporaryDirectory(".new", "snapshot.", os.path.dirname(new)) as scratch:
        os.replace(save_in(store, scratch), new)


def from_directory(directory: str, new: str, allow_stale: bool) -> None:
    if (store := closed_store(directory)) is not None:
        write_store(store, new)
        return
    with open_snapshot(directory, allow_stale) as snapshot, open(new, "wb") as out:
        shutil.copyfileobj(snapshot, out, CHUNK_BYTES)


def open_snapshot(directory: str, allow_stale: bool) -> BinaryIO:
    """Take a snapshot and open it. Others can open the directory while the file is copied."""
    if is_shared(directory):
        with attached(directory) as shared:
            try:
                shared.count(limit=1)  # a linearizable read makes the node catch up
            except errors.UnavailableError:
                report_stale(directory, allow_stale)
            # Another backup may replace the snapshot before it is opened, so try a second time.
            with suppress(FileNotFoundError):
                return open(shared.snapshot(), "rb")
            return open(shared.snapshot(), "rb")
    with open_store(directory) as (data_dir, store):
        saving = SnapshotRequest(store._driver, data_dir.files)
        while not saving.done():
            store._driver.run()
            time.sleep(SNAPSHOT_POLL_S)
        return open(newest_snapshot(store._driver), "rb", opener=data_dir.files.open)


@contextmanager
def open_store(directory: str, jump: int = 0) -> Iterator[tuple[Directory, LocalStore]]:
    """Open the existing store in `directory`. Raise LockedError or StorageError on failure.

    State machine commands are not run, because that needs the application's code. They stay in the
    store, and a snapshot includes them after the state that the application saved last.
    """
    if running := lock_holder(directory):
        raise errors.LockedError(
            f"{directory} is open in process {running}; use the node's health "
            "port instead, or close the Store (for a backup, call its "
            "snapshot(), or open it with shared=True)"
        )
    require_data_directory(directory)
    with writable(directory) as data_dir:
        setup = setup_of(configuration.single(directory), from_directory=True)
        setup.jump = jump
        driver = data_dir.open_driver(setup)
        try:
            for warning in driver.core.warnings:
                print_error(warning)
            # Drain the command queue, because the core stops applying the log when it is full.
            attach_runner(driver, lambda: (log := get_machine_log(driver)).take(log.count))
            control.start(driver, -1)
            store = LocalStore(driver)
            data_dir.downtime.update(driver)
            yield data_dir, store
        finally:
            control.close(driver)


def chunks_of(source: str, timeout: float, allow_stale: bool) -> Iterator[bytes]:
    if not os.path.isdir(source):
        yield from download(source, timeout, allow_stale)
        return
    opened = None
    # Without space for a temporary file, take the snapshot in the store's own directory.
    with suppress(OSError, errors.StorageError), tempfile.TemporaryDirectory() as scratch:
        if (store := closed_store(source)) is not None:
            opened = open(save_in(store, scratch), "rb")  # noqa: SIM115
            del store
    with opened or open_snapshot(source, allow_stale) as file:
        while chunk := file.read(CHUNK_BYTES):
            yield chunk


def chunks_at(source: str, at: Point, timeout: float) -> Iterator[bytes]:
    with tempfile.TemporaryDirectory() as scratch:
        file = open(save_in(store_at(source, at, timeout), scratch), "rb")  # noqa: SIM115
    with file:
        yield from iter(lambda: file.read(CHUNK_BYTES), b"")


def download(source: str, timeout: float, allow_stale: bool) -> Iterator[bytes]:
    """Make one of the nodes take a snapshot, then yield the file in chunks."""
    url, index = take_snapshot(in_one_cluster(source, timeout), timeout, allow_stale)
    with open_response(f"{url}/admin/snapshot", timeout) as response:
        left = size = int(response.headers.get("Content-Length", 0))
        with Bar("backup", size) as bar:
            while chunk := response.read(CHUNK_BYTES):
                if left == size and 0 < int.from_bytes(chunk[INDEX], "little") < index:
                    raise errors.UnavailableError(
                        f"{url} sent an older snapshot than it has just taken, so that address "
                        "leads to several nodes; the backup failed; list each node's own health "
                        "port, separated by commas"
                    )
                left -= len(chunk)
                yield chunk
                bar(len(chunk))
    if left:
        raise errors.UnavailableError(
            f"connection to {url} lost with {left} of {size} bytes "
            "missing; the backup failed, retry it"
        )


def take_snapshot(urls: list[str], timeout: float, allow_stale: bool) -> tuple[str, int]:
    """Ask for snapshots until one has all acknowledged writes, and return its URL and last index.

    Otherwise return the newest one with `allow_stale`, or raise UnavailableError.
    """
    stale: dict[tuple[str, int], int] = {}  # each snapshot's revision, by URL and index
    for url in urls:
        try:
            if len(urls) > 1:
                # Probe the node first, so that a frozen one does not cost the whole timeout.
                with open_response(f"{url}/health", min(timeout, PROBE_S)):
                    pass
            info = request_snapshot(url, timeout)
        except errors.Error as error:
            if url is urls[-1] and not stale:
                raise
            print_error(f"warning: skipping {url}: {errors.without_advice(error)}")
            continue
        if info["up_to_date"]:
            return url, info["snapshot"]
        stale[url, info["snapshot"]] = info["revision"]
    url, index = max(stale, key=lambda taken: stale[taken])
    report_stale(url, allow_stale)
    return url, index


def report_stale(source: str, allow_stale: bool) -> None:
    """Raise UnavailableError, or only warn with `allow_stale`."""
    why = f"the node at {source} has no leader or cannot catch up with it"
    if not allow_stale:
        raise errors.UnavailableError(
            f"no backup was taken, because {why}; list the health ports of all nodes, separated "
            "by commas, or pass --allow-stale to accept a backup that may lack the latest writes"
        ) from None
    print_error(f"warning: the backup may be stale, because {why}")


election_timeout_option = click.option(
    "--election-timeout-min-ms",
    "min_timeout_ms",
    metavar="MS",
    type=click.IntRange(10, 3_600_000),
    help="Minimum election timeout of the new cluster. Must match the new node's configuration.  "
    "[default: 600]",
)


@click.command()
@click.argument("file", type=click.Path())
@click.argument("directory", metavar="DIR", type=click.Path())
@election_timeout_option
@click.option(
    "--node-id",
    default=1,
    show_default=True,
    metavar="ID",
    type=click.IntRange(1, 65535),
    help="ID of the restored node. Must match its configuration.",
)
def restore(file: str, directory: str, min_timeout_ms: int | None, node_id: int) -> None:
    """Restore a backup into a new data directory.

    Reads FILE (- for standard input) and creates a single-node cluster in DIR, which must be empty
    or not exist. The cluster gets a new ID, so it cannot communicate with the nodes of the old one.
    Its revision jumps ahead of all that were used.

    To restore a multi-node cluster, restore only one node and leave the other directories empty.
    Start each node with `join = true` in [cluster], or with `role = 4` in its own entry of
    cluster.initial_cluster. Then add the others with `dengine member add ID HOST:PORT --promote`.
    """
    directory = user_path(directory, "data directory")
    if os.path.isfile(directory):
        raise errors.StorageError(
            f"{directory} is a file; specify the backup first, then the new directory"
        )
    require_empty(directory)
    if file == "-":
        if "stdin" in stdio.closed or sys.stdin.isatty():
            raise click.UsageError(
                "-: standard input is closed or a terminal; redirect it with < FILE."
            )
    elif is_denied(file):
        raise errors.StorageError(f"{file}: {DENIED}")
    elif not os.path.isfile(file):
        what = "is not a file" if os.path.lexists(file) else "does not exist"
        raise errors.StorageError(
            f"{file} {what}; specify a file created by `dengine backup`, then the new directory"
        )
    setup = setup_of(configuration.single(directory), from_directory=True)
    setup.min_timeout_ms = min_timeout_ms or setup.min_timeout_ms
    [(_, address)] = setup.members
    setup.node = node_id
    setup.members = [(node_id, address)]
    with writable(directory) as data_dir:
        require_empty(directory)  # check again while holding the lock
        with standard_input(data_dir.files) if file == "-" else nullcontext(file) as source:
            info = restore_into(source, "standard input" if file == "-" else file, data_dir, setup)
            contents = describe_contents(source, info["keys"])
        if info["wall_offset_ms"]:
            write_offsets(data_dir.files, Offsets(info["wall_offset_ms"]))
        what = file if file == "-" else os.path.abspath(file)
        audit(data_dir.files, node_id, "restore", what, revision=info["revision"])
    click.echo(
        f"{directory}: {contents}, revision {info['revision']}, node {node_id} of "
        f"cluster {info['cluster']:016x}"
    )
    click.echo(
        "warning: access tokens are as of the backup: later ones are gone, and those that were "
        "revoked since are valid again",
        err=True,
    )


def audit(files: Files, node: int, command: str, what: str, **details: object) -> None:
    """Have the node record at its next start that a command has replaced its data."""
    line = line_of(node, "", "command line", method=command, what=what, **details)
    if problem := leave_for_next_start(files, [line]):
        print_error(f"warning: {problem}")


@contextmanager
def standard_input(files: Files) -> Iterator[str]:
    """Copy standard input into the directory, which may be a container's only writable location."""
    try:
        try:
            files.remove(COPY)
            with open(COPY, "xb", opener=files.open) as out:
                shutil.copyfileobj(stdio.blocking_input(), out, CHUNK_BYTES)
        except OSError as error:
            raise errors.StorageError(
                f"cannot copy the backup to {files.path}: {error.strerror}; "
                "restoring from standard input needs free space for twice "
                "the size of the backup"
            ) from None
        yield os.path.join(files.current_path(), COPY)
    finally:
        with suppress(OSError):
            files.remove(COPY)


def restore_into(file: str, name: str, data_dir: Directory, setup: Setup) -> dict[str, int]:
    """Restore `file` into the directory. `name` is how error messages refer to the file."""
    try:
        with Bar("restore", os.path.getsize(file)) as bar:
            return restore_snapshot(os.fsencode(os.path.realpath(file)), data_dir.files, setup, bar)
    except errors.CorruptionError:
        if os.path.getsize(file) >= HEADER_BYTES and not has_foreign_header(file):
            raise
        raise errors.StorageError(
            f"{name} is not a dengine backup; specify a complete file created by "
            "`dengine backup`; if it is compressed, unpack it first"
        ) from None


def require_empty(directory: str) -> None:
    """Raise StorageError unless the directory is empty, ignoring leftovers of a killed restore."""
    paths = (directory, *(os.path.join(directory, name) for name in ("log", "snapshot")))
    files = [name for path in paths for _, _, names in os.walk(path) for name in names]
    leftovers = {SERVED_FILE, *(("lock", HOLDER_FILE, COPY) if "lock" in files else ())}
    if os.path.lexists(directory) and not (os.path.isdir(directory) and {*files} <= leftovers):
        raise errors.StorageError(f"{directory} is not empty; specify a new directory")

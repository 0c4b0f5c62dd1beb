"""`dengine snapshot`, `backup` and `restore`: the state of a node as one file, and back.

It decides what is asked of whom and when a file gets its name; what a snapshot is, the core knows.
"""
from __future__ import annotations

import json
import os
import re
import shutil
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress

import click

from dengine import config as configuration
from dengine import errors
from dengine._core.calls.machines import orders, serve
from dengine._core.calls.store import LocalStore
from dengine._core.inspect.reader import Reader
from dengine._core.node import control
from dengine._core.node.restore import restore as make_from
from dengine._fsck.scan import holder
from dengine._node.datadir import Directory, SnapshotRequest, Setup, setup_of
from dengine._system import stdio
from dengine._system.dirlock import FILE_MODE, sync_directory
from dengine._system.paths import user_path
from dengine.cli.admin import opened, refuse_password, url_of
from dengine.cli.arguments import SECONDS
from dengine.cli.directory import signals_raise, writable
from dengine.cli.folder import mistaken
from dengine.cli.output import complain
from dengine.cli.progress import Bar

HEALTH = "http://127.0.0.1:10001"
PIECE = 1 << 20  # bytes
SAVING_S = 0.005  # between two looks at a snapshot under way
COPY = "restore.new"  # of a backup from standard input, in the new directory
OTHER = "the header is not that of a snapshot"  # so the core says it
PACKED = {b"\x1f\x8b": "gunzip", b"BZh": "bunzip2", b"\xfd7zX": "unxz", b"(\xb5/\xfd": "unzstd"}
URL = re.compile(r"\w+://.*|(\[[^/]+\]|[^/:]*):[0-9]+(/.*)?")


@click.command()
@click.option("--health", envvar="DENGINE_HEALTH", default=HEALTH, show_default=True,
              show_envvar=True, metavar="URL", help="The node's health port.")
@click.option("--timeout", default=300.0, show_default=True, metavar="SECONDS", type=SECONDS)
def snapshot(health: str, timeout: float) -> None:
    """Let a node write its state to disk now, while it serves.

    The snapshot stays in the directory of the node; `dengine backup` saves one to a file.
    """
    said = ask(health, timeout)
    which = ""
    if "revision" in said:  # a node of version 0.2 with access control does not say it
        which = f" of entry {said['snapshot']}, revision {said['revision']} or later"
    click.echo(f"node {said['node_id']} has a snapshot{which}")


def ask(health: str, timeout: float) -> dict[str, int]:
    request = urllib.request.Request(f"{url_of(health)}/admin/snapshot", method="POST")
    try:
        with opened(request, timeout) as answer:
            said: dict[str, int] = json.load(answer)
            return {**said, "node_id": int(said["node_id"])}
    except errors.OutcomeUnknownError as error:
        raise errors.UnavailableError(
            f"{error.args[0].partition(';')[0]}; no data was changed, and the node may still be "
            "writing its snapshot; ask again, with a longer --timeout if it was slow") from None


@click.command()
@click.argument("source", metavar="DIR|URL")
@click.argument("file", type=click.Path())
@click.option("--timeout", default=300.0, show_default=True, metavar="SECONDS", type=SECONDS)
def backup(source: str, file: str, timeout: float) -> None:
    """Save the state of a node to FILE (-: standard output).

    URL is the health port of a node that runs. DIR is the closed data directory of one node alone.
    FILE gets its name when all of it is on disk and was read back; what goes to standard output is
    verified when it is restored.
    """
    require_source(source)
    if file == "-":
        to_output(source, timeout)
        return
    file = user_path(file, "backup")
    if os.path.isdir(file):
        raise errors.StorageError(f"{file} is a folder: nothing was changed; name a new file in "
                                  f"it, {os.path.join(file, 'dengine.backup')} say")
    if os.path.lexists(file):
        raise errors.StorageError(f"{file} exists: nothing was changed; name another file")
    with signals_raise():
        save(source, file, timeout)


def require_source(source: str) -> None:
    """It is a folder, or has the form of a URL."""
    if os.path.isdir(source) or (URL.fullmatch(source) and not os.path.lexists(source)):
        return
    if not os.path.lexists(source) and re.match("[^/]*:[^/]*@", source):
        refuse_password(source)
    what = "is a file" if os.path.lexists(source) else "does not exist: there is no such folder"
    raise errors.StorageError(f"{source} {what}; nothing was changed; name the data directory of a "
                              "node, or the health port of one that runs, as http://HOST:PORT")


def to_output(source: str, timeout: float) -> None:
    if "stdout" in stdio.closed or sys.stdout.isatty():
        raise click.UsageError("-: a backup is not for a terminal; write > FILE or | PROGRAM "
                               "behind the command.")
    out, total = sys.stdout.buffer, 0
    for piece in pieces_of(source, timeout):
        try:
            out.write(piece)
            out.flush()
        except OSError as error:
            raise errors.StorageError("the backup is not whole, do not keep it: standard output "
                                      f"could not be written: {error.strerror}") from None
        total += len(piece)
    click.echo(f"standard output: {total} bytes", err=True)


def save(source: str, file: str, timeout: float) -> None:
    new = ""
    try:
        where, name = os.path.split(os.path.abspath(file))
        fd, new = tempfile.mkstemp(".new", name + ".", where)
        os.close(fd)
        if os.path.isdir(source):
            from_directory(source, new)
        else:
            from_node(source, new, timeout)
        with Bar("verify", os.path.getsize(new)) as bar:
            said = Reader().snapshot(os.fsencode(new), bar)
        give_name(new, file)
        sync_directory(where)
    except FileExistsError:
        raise errors.StorageError(f"{file} exists by now: it was not changed; name another file"
                                  ) from None
    except FileNotFoundError:
        raise errors.StorageError(f"{file} could not be written: there is no folder {where}; "
                                  "nothing was changed; check the path") from None
    except OSError as error:
        raise errors.StorageError(f"{file} could not be written: {error.strerror}; nothing else "
                                  "was changed; check path and space") from None
    finally:
        with suppress(FileNotFoundError):
            os.unlink(new)
    click.echo(f"{file}: {said['keys']} keys, revision {said['revision']}, {said['size']} bytes")


def give_name(new: str, file: str) -> None:
    """Raises FileExistsError, where the file system has links: a rename replaces what is there."""
    try:
        os.link(new, file)
    except FileExistsError:
        raise
    except OSError:
        os.rename(new, file)


def from_directory(directory: str, new: str) -> None:
    with snapshot_of(directory) as snapshot:
        shutil.copyfile(snapshot, new)
    synced(new)


@contextmanager
def snapshot_of(directory: str) -> Iterator[str]:
    """The path of one that was taken now; the directory is open until it was used."""
    with stored(directory) as (place, store):
        saving = SnapshotRequest(store.driver)
        while not saving.done():
            store.driver.run()
            time.sleep(SAVING_S)
        yield place.newest_snapshot(store.driver)


@contextmanager
def stored(directory: str) -> Iterator[tuple[Directory, LocalStore]]:
    """Opens the store that exists in this directory. Raises LockedError, StorageError.

    The commands of its state machines are not run, which only their program can do. They stay in
    the store, and a snapshot holds them behind the state that the program saved last.
    """
    if running := holder(directory):
        raise errors.LockedError(f"{directory} is open in process {running}: nothing was changed; "
                                 "name the node's health port instead, or close its Store (for a "
                                 "backup, call its snapshot())")
    if why := mistaken(directory):
        raise errors.StorageError(f"{directory} {why}; nothing was changed")
    if not os.path.lexists(os.path.join(directory, "meta")):
        raise errors.StorageError(f"{directory} holds no node: nothing was changed; name the "
                                  "folder that has `meta` and `log` in it")
    with writable(directory) as place:
        driver = place.open_driver(setup_of(configuration.single(directory), from_directory=True))
        try:
            for note in driver.core.notes:
                complain(note)
            # No more of the log is applied while many commands wait to be taken.
            serve(driver, lambda: orders(driver).take(orders(driver).count))
            control.start(driver, -1)
            yield place, LocalStore(driver)
        finally:
            control.close(driver)


def from_node(url: str, new: str, timeout: float) -> None:
    with open(new, "wb") as out:
        for piece in sent_by(url, timeout):
            out.write(piece)
    synced(new)


def pieces_of(source: str, timeout: float) -> Iterator[bytes]:
    if not os.path.isdir(source):
        yield from sent_by(source, timeout)
        return
    with snapshot_of(source) as snapshot, open(snapshot, "rb") as file:
        while piece := file.read(PIECE):
            yield piece


def sent_by(url: str, timeout: float) -> Iterator[bytes]:
    """The newest snapshot of a node, which takes one first."""
    ask(url, timeout)
    with opened(f"{url_of(url)}/admin/snapshot", timeout) as answer:
        left = size = int(answer.headers.get("Content-Length", 0))
        with Bar("backup", size) as bar:
            while piece := answer.read(PIECE):
                left -= len(piece)
                yield piece
                bar(len(piece))
    if left:
        raise errors.UnavailableError(f"the connection to {url} broke, {left} of {size} bytes are "
                                      "missing: there is no backup; ask again")


def synced(file: str) -> None:
    fd = os.open(file, os.O_RDONLY)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)


promise = click.option(
    "--election-timeout-min-ms", "min_timeout_ms", metavar="MS", type=click.IntRange(10, 3_600_000),
    help="As in the file of the new node, if that has another than 600: it belongs to the cluster.")


@click.command()
@click.argument("file", type=click.Path())
@click.argument("directory", metavar="DIR", type=click.Path())
@promise
def restore(file: str, directory: str, min_timeout_ms: int | None) -> None:
    """Make a new node alone in DIR from a backup (FILE of -: standard input).

    It is of a new cluster: it does not know the nodes of the old one, nor they it. Its revision
    goes on 1,000,000,000 further. DIR must not exist, or be empty.

    For a cluster, restore only the directory of node 1, and leave the others empty. Start each node
    with `join = true` in [cluster], or `role = 4` in its own line of cluster.initial_cluster, and
    take the others in with `dengine member add ID HOST:PORT --promote`.
    """
    directory = user_path(directory, "data directory")
    if os.path.isfile(directory):
        raise errors.StorageError(f"{directory} is a file: nothing was changed; name the backup "
                                  "first, then the new directory")
    require_empty(directory)
    if file == "-":
        if "stdin" in stdio.closed or sys.stdin.isatty():
            raise click.UsageError("-: no backup comes from standard input; write < FILE behind "
                                   "the command.")
    elif not os.path.isfile(file):
        what = "is no file" if os.path.lexists(file) else "does not exist"
        raise errors.StorageError(f"{file} {what}: nothing was changed; name a file that `dengine "
                                  "backup` has made, then the new directory")
    setup = setup_of(configuration.single(directory), from_directory=True)
    setup.min_timeout_ms = min_timeout_ms or setup.min_timeout_ms
    with writable(directory) as place:
        require_empty(directory)  # still, now that nobody else can open it
        with standard_input(place.path) if file == "-" else nullcontext(file) as source:
            said = make_new(source, "standard input" if file == "-" else file, place, setup)
    click.echo(f"{directory}: {said['keys']} keys, revision {said['revision']}, node 1 of cluster "
               f"{said['cluster']:016x}")


@contextmanager
def standard_input(directory: str) -> Iterator[str]:
    """A copy of it in the new directory, which in a container may be the only writable place."""
    copy = os.path.join(directory, COPY)
    try:
        try:
            with suppress(FileNotFoundError):
                os.unlink(copy)
            with open(os.open(copy, os.O_WRONLY | os.O_CREAT | os.O_EXCL, FILE_MODE), "wb") as out:
                shutil.copyfileobj(sys.stdin.buffer, out, PIECE)
        except OSError as error:
            raise errors.StorageError(f"the backup could not be copied to {directory}: "
                                      f"{error.strerror}; nothing was changed; it needs room for "
                                      "twice the size of the backup") from None
        yield copy
    finally:
        with suppress(OSError):
            os.unlink(copy)


def make_new(file: str, name: str, place: Directory, setup: Setup) -> dict[str, int]:
    """`name`: what messages call the file."""
    try:
        with Bar("restore", os.path.getsize(file)) as bar:
            return make_from(os.fsencode(os.path.realpath(file)), os.fsencode(place.path), setup,
                             bar)
    except errors.CorruptionError as error:
        if unpack := unpacker_of(file):
            raise errors.StorageError("the backup is compressed: nothing was changed; run "
                                      f"`{unpack} < FILE | dengine restore - DIR`") from None
        if OTHER not in str(error):
            raise
        raise errors.StorageError(f"{name} is no backup of dengine: nothing was changed; name a "
                                  "file that `dengine backup` has made") from None


def unpacker_of(file: str) -> str:
    """The program that a compressed file needs; "" for any other file."""
    with open(file, "rb") as packed:
        head = packed.read(4)
    return next((program for magic, program in PACKED.items() if head.startswith(magic)), "")


def require_empty(directory: str) -> None:
    """It holds nothing, or only what an attempt left that was killed before it began."""
    places = (directory, *(os.path.join(directory, name) for name in ("log", "snapshot")))
    files = [name for place in places for _, _, names in os.walk(place) for name in names]
    if os.path.lexists(directory) and not (os.path.isdir(directory) and {*files} <= {"lock", COPY}):
        raise errors.StorageError(f"{directory} is not empty: nothing was changed; name a new "
                                  "directory")

"""Snapshots of a Store that is forked, interrupted, garbage collected or short of disk space."""

import gc
import os
import threading
from pathlib import Path
from typing import Any

import pytest

import dengine
from dengine import Store
from dengine._core.node import control
from dengine._node.datadir import Directory
from dengine.cli.fsck import scan
from dengine.cli.fsck.findings import Severity
from dengine.cli.fsck.verify import Verification
from dengine.errors import ForkedError, StorageError
from tests.store.resident_memory import resident_bytes
from tests.support.cluster import eventually
from tests.support.processes import in_fork, waiting_fork


def test_fork_while_the_snapshot_thread_starts(
    store: Store, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    start = threading.Thread.start
    forks = []

    def use() -> None:
        with pytest.raises(ForkedError):
            store.snapshot()
        store.close()
        dengine.open(tmp_path / "child").close()

    def fork(thread: threading.Thread) -> None:
        if not forks:
            forks.append(thread)
            in_fork(use)
        start(thread)

    store["k"] = "v"
    monkeypatch.setattr(threading.Thread, "start", fork)
    assert Path(store.snapshot()).exists()
    assert forks


def test_fork_during_open_does_not_hold_the_directory_lock(tmp_path: Path) -> None:
    opening = Directory(tmp_path / "s")
    with waiting_fork():
        opening.close()
        dengine.open(tmp_path / "s").close()


@pytest.mark.long
def test_only_a_small_snapshot_is_written_to_a_nearly_full_disk(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A small snapshot frees more log space than it uses. A large one could starve the log."""
    monkeypatch.setattr(Directory, "_free_bytes", lambda self: 1 << 20)
    store["small"] = "v"
    assert Path(store.snapshot()).exists()
    for n in range(64):
        store[f"{n}"] = os.urandom(1 << 18)
    with pytest.raises(StorageError):
        store.snapshot()
    monkeypatch.undo()
    assert Path(store.snapshot()).exists()


@pytest.mark.parametrize("late", [False, True])
def test_interrupt_while_a_snapshot_starts(store: Store, late: bool) -> None:
    """The next call either starts the snapshot again or finds that it has already started."""
    begin, interrupts = store._driver.snapshots.on_snapshot, [KeyboardInterrupt()]

    def interrupted(work: Any) -> None:
        if late:
            begin(work)
        if interrupts:
            raise interrupts.pop()
        begin(work)

    store._driver.snapshots.on_snapshot = interrupted
    store["k"] = "v"
    with pytest.raises(KeyboardInterrupt):
        store.snapshot()
    assert Path(store.snapshot()).exists()
    store["k"] = "w"
    assert Path(store.snapshot()).exists()


def test_last_reference_is_dropped_in_the_snapshot_thread(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    forgotten = threading.Event()
    held = [dengine.open(tmp_path / "s")]

    def forget(directory: Directory, work: Any) -> None:
        held.clear()
        forgotten.set()

    monkeypatch.setattr(Directory, "_require_space", forget)
    held[0]["k"] = "v"
    control.request_snapshot(held[0]._driver)
    held[0]._driver.run()
    assert forgotten.wait(10)

    def opens() -> bool:
        try:
            dengine.open(tmp_path / "s").close()
        except dengine.errors.LockedError:
            return False
        return True

    eventually("the directory is unlocked", opens, 10)


@pytest.mark.long
def test_closed_store_frees_its_memory_without_garbage_collection(tmp_path: Path) -> None:
    gc.collect()
    gc.disable()
    try:
        before = resident_bytes()
        for n in range(30):
            with dengine.open(tmp_path / f"{n}", strategy="MemFirst") as store:
                for i in range(4):
                    store[f"{i}"] = bytes(1 << 20)
        assert resident_bytes() - before < 60 << 20
    finally:
        gc.enable()


def test_check_tolerates_a_snapshot_removed_by_a_running_node(
    store: Store, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`dengine check` lists the files again instead of reporting damage."""
    listings: list[object] = []

    def list_then_snapshot(found: Verification) -> tuple[list[str], list[str]]:
        listings.append(names := list_files(found))
        if len(listings) == 1:
            take_snapshots()
        return names

    def take_snapshots() -> None:
        for i in range(3):
            store["key"] = str(i)
            store.snapshot()

    list_files = scan.list_files
    monkeypatch.setattr(scan, "list_files", list_then_snapshot)
    take_snapshots()
    assert scan.scan_directory(str(tmp_path / "s")).verdict == Severity.FINE
    assert len(listings) == 2

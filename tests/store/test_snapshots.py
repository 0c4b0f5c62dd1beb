"""A Store while a snapshot is written: forked, interrupted, forgotten, on a disk nearly full."""

import gc
import os
import threading
from pathlib import Path
from typing import Any

import pytest

import dengine
from dengine import Store
from dengine._core.node import control
from dengine._fsck import scan
from dengine._fsck.findings import Severity
from dengine._fsck.verify import Verification
from dengine._node.datadir import Directory
from dengine.errors import ForkedError, StorageError
from tests.store.test_resources import resident
from tests.support.cluster import eventually
from tests.support.processes import in_fork, waiting_fork


def test_a_fork_while_its_thread_begins(store: Store, tmp_path: Path,
                                        monkeypatch: pytest.MonkeyPatch) -> None:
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


def test_a_fork_while_it_opens_does_not_keep_the_directory(tmp_path: Path) -> None:
    opening = Directory(tmp_path / "s")
    with waiting_fork():
        opening.close()
        dengine.open(tmp_path / "s").close()


def test_a_small_one_fits_on_a_disk_nearly_full(store: Store,
                                                monkeypatch: pytest.MonkeyPatch) -> None:
    """The log gets more room by it than it takes; a large one might take what the log needs."""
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
def test_a_signal_where_it_begins(store: Store, late: bool) -> None:
    """Its handler raises there: the next call begins again, or sees that it was begun."""
    begin, interrupts = store.driver.snapshots.on_snapshot, [KeyboardInterrupt()]

    def interrupted(work: Any) -> None:
        if late:
            begin(work)
        if interrupts:
            raise interrupts.pop()
        begin(work)

    store.driver.snapshots.on_snapshot = interrupted
    store["k"] = "v"
    with pytest.raises(KeyboardInterrupt):
        store.snapshot()
    assert Path(store.snapshot()).exists()
    store["k"] = "w"
    assert Path(store.snapshot()).exists()


def test_a_store_that_is_forgotten_in_its_own_thread(tmp_path: Path,
                                                     monkeypatch: pytest.MonkeyPatch) -> None:
    forgotten = threading.Event()
    held = [dengine.open(tmp_path / "s")]

    def forget(directory: Directory, work: Any) -> None:
        held.clear()
        forgotten.set()

    monkeypatch.setattr(Directory, "_require_space", forget)
    held[0]["k"] = "v"
    control.request_snapshot(held[0].driver)
    held[0].driver.run()
    assert forgotten.wait(10)

    def opens() -> bool:
        try:
            dengine.open(tmp_path / "s").close()
        except dengine.errors.LockedError:
            return False
        return True

    eventually("the directory is unlocked", opens, 10)


def test_a_closed_store_needs_no_collector(tmp_path: Path) -> None:
    gc.collect()
    gc.disable()
    try:
        before = resident()
        for n in range(30):
            with dengine.open(tmp_path / f"{n}", strategy="MemFirst") as store:
                for i in range(4):
                    store[f"{i}"] = bytes(1 << 20)
        assert resident() - before < 60 << 20
    finally:
        gc.enable()


def test_a_snapshot_that_a_running_node_removes_meanwhile(
        store: Store, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """It is no damage, which `dengine check` would report."""
    looks: list[object] = []

    def look_and_wait(found: Verification) -> tuple[list[str], list[str]]:
        looks.append(names := list_files(found))
        if len(looks) == 1:
            take_snapshots()
        return names

    def take_snapshots() -> None:
        for i in range(3):
            store["key"] = str(i)
            store.snapshot()

    list_files = scan.list_files
    monkeypatch.setattr(scan, "list_files", look_and_wait)
    take_snapshots()
    assert scan.scan_directory(str(tmp_path / "s")).verdict == Severity.FINE
    assert len(looks) == 2

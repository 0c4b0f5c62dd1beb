"""`dengine check` and `dengine log dump`: their output, and that they never modify a directory.

The verdict of `check` is compared with a real startup on a copy of the directory.
"""

import json
import os
import pty
import shutil
import struct
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from click.testing import Result

import dengine
from dengine._core.base.crc import checksum
from dengine._core.inspect.reader import SLOT_BYTES
from dengine._node import datadir
from dengine.cli.fsck.findings import Severity
from dengine.cli.fsck.scan import scan_directory
from dengine.errors import CorruptionError, FormatError, StorageError
from tests.cli.invoke import dengine as run
from tests.core.histories import COMMAND
from tests.core.small_logs import of_format
from tests.sim.bench_log import LogBench
from tests.support.cluster import ROOT, Cluster
from tests.support.features import needs_boot_id
from tests.support.processes import WAIT_S, child, finish

PAGE = 4096
JUMP = 1_000_000_000
KEYS = 20
Damage = Callable[[Path], object]


@pytest.fixture(params=("DiskFirst", "MemFirst"))
def directory(tmp_path: Path, request: pytest.FixtureRequest) -> Path:
    with dengine.open(tmp_path / "d", strategy=request.param) as store:
        for i in range(KEYS):
            store[b"key %02d" % i] = b"value"
        del store[b"key 00"]
    return tmp_path / "d"


def objects(*arguments: object) -> list[dict[str, object]]:
    return [json.loads(line) for line in run(*arguments, "--json").stdout.splitlines()]


def segment(directory: Path) -> Path:
    return min((directory / "log").glob("*.seg"))


def change(file: Path, offset: int, to: bytes) -> None:
    with file.open("r+b") as opened:
        opened.seek(offset)
        opened.write(to)


def file_states(directory: Path) -> dict[str, tuple[int, int, int, bytes]]:
    """Return the mode, timestamps and contents of every file."""
    return {
        str(p): (s.st_mode, s.st_mtime_ns, s.st_ctime_ns, p.read_bytes() if p.is_file() else b"")
        for p in (directory, *directory.rglob("*"))
        if (s := p.lstat())
    }


def checked(directory: Path) -> Result:
    """Run `dengine check`, and assert that neither it nor `dengine log dump` changes anything."""
    before = file_states(directory)
    result = run("check", directory)
    run("log", "dump", directory)
    assert file_states(directory) == before
    return result


def can_start(directory: Path) -> bool:
    """Return whether a copy of the directory can be opened."""
    copy = directory.with_name("copy")
    shutil.rmtree(copy, ignore_errors=True)
    shutil.copytree(directory, copy, symlinks=True)
    try:
        dengine.open(copy).close()
    except (CorruptionError, FormatError, StorageError):
        return False
    return True


# ------------------------------------------------------------------------------- intact directories
def test_intact_directory(directory: Path) -> None:
    result = checked(directory)
    assert result.exit_code == 0
    first, *lines, last = result.stdout.splitlines()
    assert first == f"{directory}: not in use"
    assert all(line.startswith("fine ") for line in lines)
    assert f"entries 1 to {KEYS + 4}, term 1, sync watermark " in last
    assert last.endswith(f"covers entries up to {KEYS + 4}: intact")


def test_json_has_one_object_per_line(directory: Path) -> None:
    *findings, summary = objects("check", directory)
    assert {f["type"] for f in findings} == {"finding"}
    assert findings[0] == {
        "type": "finding",
        "severity": "fine",
        "file": "meta",
        "offset": 0,
        "index": None,
        "means": findings[0]["means"],
        "do": "",
    }
    assert summary["type"] == "summary"
    assert (summary["verdict"], summary["last"], summary["term"]) == ("fine", KEYS + 4, 1)


def test_check_reports_a_running_node_without_disturbing_it(tmp_path: Path) -> None:
    with dengine.open(tmp_path / "d") as store:
        for i in range(KEYS):
            store[b"%d" % i] = b"v"
            result = run("check", tmp_path / "d")
            assert result.exit_code <= 1, result.stdout  # a watermark may be half written
            assert f"in use by a node (pid {os.getpid()})" in result.stdout
        dump = run("log", "dump", tmp_path / "d").stdout
        assert f"in use by a node (pid {os.getpid()})" in dump.splitlines()[0]
        store["still"] = "open"
    assert run("check", tmp_path / "d").stdout.splitlines()[0].endswith("not in use")


def test_each_term_begins_with_an_entry_that_counts_only_once_synced(tmp_path: Path) -> None:
    """Committing or ending a recovery relies on that entry, so it must not be a switch entry."""
    for _ in range(3):
        dengine.open(tmp_path, strategy="MemFirst").close()
    kinds: dict[int, list[str]] = {}
    for row in map(json.loads, run("log", "dump", tmp_path, "--json").stdout.splitlines()):
        if row["type"] == "record":
            kinds.setdefault(row["term"], []).append(row["kind"])
    assert [each[0] for each in kinds.values()] == ["config", "noop", "noop"]
    assert "switch" in kinds[max(kinds)]


@pytest.mark.long
def test_check_and_dump_of_cluster_nodes(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        assert cluster.put(2, "k", "v").status == 200
        for node in cluster.nodes.values():
            result = run("check", node.data)
            assert result.exit_code <= 1, result.stdout
            assert node.process
            assert f"in use by a node (pid {node.process.pid})" in result.stdout
    for node in cluster.nodes.values():
        assert run("check", node.data).exit_code <= 1  # killed or shut down cleanly
        text = run("log", "dump", node.data).stdout
        assert all(
            f'{n.id} "127.0.0.1:{n.raft}" incarnation ' in text for n in cluster.nodes.values()
        )
        assert "register session 0 sequence 0 floor 0 node 2 incarnation " in text
        assert 'key "k" value 1 bytes' in text


# ------------------------------------------------------------------------------ damaged directories
def end_of(directory: Path) -> tuple[Path, int]:
    live = scan_directory(str(directory)).live[-1]
    return directory / live.name, live.end


def torn(directory: Path) -> None:
    """Write half a record after the last one."""
    file, end = end_of(directory)
    change(file, end, struct.pack("<IIQQBBHI", 100, 1, 1, KEYS + 5, 2, 0, 0, 0) + b"half")


def meta_slot(directory: Path) -> None:
    change(directory / "meta", 20, b"\xff")


@needs_boot_id
def test_revision_jump_is_not_damage(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A single MemFirst node is killed and then restarted with a different boot ID."""
    unfinished = shutil.ignore_patterns("*.new")  # the allocator may rename one during the copy
    with dengine.open(tmp_path / "running", strategy="MemFirst") as store:
        store["k"] = "v"
        directory = shutil.copytree(tmp_path / "running", tmp_path / "killed", ignore=unfinished)
    with dengine.open(directory, strategy="MemFirst") as store:
        assert store.put("k", "same kernel") == 2
        again = shutil.copytree(directory, tmp_path / "again", ignore=unfinished)
    monkeypatch.setattr(datadir, "kernel_boot_id", lambda: b"another kernel..")
    with dengine.open(again, strategy="MemFirst") as store:
        assert store["k"] == b"same kernel"
        assert store.put("k", "after it") == JUMP + 3
    with dengine.open(again, strategy="MemFirst") as store:
        assert store.revision == JUMP + 3, "the revision jumps only once"
    result = checked(again)
    assert result.exit_code == 0, result.stdout
    assert "not a dengine file" not in result.stdout
    assert "not zero" not in result.stdout, "the mount ID in `meta` is not padding"
    assert f"revision jumps by {JUMP}" in run("log", "dump", again).stdout


def old_slot(directory: Path) -> None:
    """Simulate a crash between the two writes of a hard state update."""
    slot = bytearray((directory / "meta").read_bytes()[:SLOT_BYTES])
    struct.pack_into("<Q", slot, 16, struct.unpack_from("<Q", slot, 16)[0] - 1)
    struct.pack_into("<I", slot, 12, checksum(bytes(slot[16:])))
    change(directory / "meta", PAGE, bytes(slot))


def stray_bytes(directory: Path) -> None:
    file, end = end_of(directory)
    change(file, end + 512, b"rubbish")


def watermark_damaged(directory: Path) -> None:
    change(segment(directory), PAGE + 20, b"\xff")


def header_damaged(directory: Path) -> None:
    change(segment(directory), 40, b"\xff")


def truncated_after_records(directory: Path) -> None:
    """Truncate the segment after its last record."""
    os.truncate(segment(directory), 5 * PAGE)


def header_blank(directory: Path) -> None:
    """Add a segment with a blank header that no sync watermark refers to."""
    (directory / "log" / f"{9:016x}.seg").write_bytes(bytes(3 * PAGE) + b"x" * PAGE)


@pytest.mark.parametrize(
    ("damage", "message"),
    [
        (torn, "offset {end} entry 25: a torn tail: it does not match its checksum"),
        (meta_slot, "meta offset 0: slot 0 is damaged; will be restored"),
        (old_slot, "meta offset 4096: slot 1 is one save behind"),
        (stray_bytes, "stray bytes after the last record"),
        (watermark_damaged, "offset 4096: a sync watermark is damaged"),
        (header_blank, "0009.seg offset 0: its header is blank but its contents are not"),
        (
            header_damaged,
            "0001.seg offset 0: its header is damaged, but its records continue the log",
        ),
        (truncated_after_records, "0001.seg: was truncated to 20480 of 65536 bytes"),
    ],
)
def test_damage_that_startup_repairs(directory: Path, damage: Damage, message: str) -> None:
    end = end_of(directory)[1]
    damage(directory)
    result = checked(directory)
    assert result.exit_code == 1
    assert result.stdout.count("\nrepairable ") == 1
    assert message.format(end=end) in result.stdout
    assert result.stdout.endswith(": will be repaired at startup\n")
    assert can_start(directory)
    with dengine.open(directory) as store:
        assert len(store) == KEYS - 1
        store["more"] = "v"
    assert run("check", directory).exit_code == 0


@pytest.mark.long
def test_damage_covered_by_a_snapshot(tmp_path: Path) -> None:
    """The log is still read after the damage, through all segments."""
    with dengine.open(tmp_path / "d") as store:
        store["damaged"] = "value"
        store.snapshot()
        store["next"] = "in the same segment"
        for n in range(32):
            store[f"{n}"] = bytes(1 << 18)
    file = segment(tmp_path / "d")
    change(file, file.read_bytes().index(b"damaged"), b"D")
    found = scan_directory(str(tmp_path / "d"))
    assert len(found.live) > 3
    [finding] = [f for f in found.ordered() if f.severity]
    assert finding.index == 4
    assert "after entry 3, but a snapshot covers entries up to 4" in finding.means
    assert "cluster" in run("log", "dump", tmp_path / "d").stdout
    assert can_start(tmp_path / "d")


def record_damaged(directory: Path) -> None:
    file = segment(directory)
    change(file, file.read_bytes().index(b"key 07"), b"K")


def meta_lost(directory: Path) -> None:
    (directory / "meta").unlink()


def both_slots(directory: Path) -> None:
    (directory / "meta").write_bytes(bytes(2 * PAGE))


def old_meta(directory: Path) -> None:
    """Give `meta` an earlier term than the log."""
    slot = bytearray((directory / "meta").read_bytes()[:SLOT_BYTES])
    struct.pack_into("<Q", slot, 72, 0)
    struct.pack_into("<I", slot, 12, checksum(bytes(slot[16:])))
    for at in (0, PAGE):
        change(directory / "meta", at, bytes(slot))


def foreign(directory: Path) -> None:
    with dengine.open(directory.with_name("other")) as store:
        store["k"] = "v"
    name = f"{2:016x}.seg"
    shutil.copy(segment(directory.with_name("other")), directory / "log" / name)


def beginning_damaged(directory: Path) -> None:
    header_damaged(directory)
    change(segment(directory), 3 * PAGE + 40, b"\xff")


def truncated_in_record(directory: Path) -> None:
    """Truncate the segment in the middle of a record."""
    file = segment(directory)
    os.truncate(file, file.read_bytes().index(b"key 01") + 3)


@pytest.mark.parametrize(
    ("damage", "message"),
    [
        (record_damaged, "entry 11: does not match its checksum, but entries up to "),
        (meta_lost, "meta: is missing although a log"),
        (both_slots, "meta: both copies of the hard state are damaged"),
        (old_meta, "meta: the log has term 1, but `meta` only term 0"),
        (foreign, "0002.seg offset 0: belongs to another node, cluster or log position"),
        (
            beginning_damaged,
            "0001.seg offset 0: its header and first record are damaged, but entries",
        ),
        (truncated_in_record, "entry 5: is missing: the file was truncated to "),
    ],
)
def test_damage_that_startup_refuses(directory: Path, damage: Damage, message: str) -> None:
    damage(directory)
    result = checked(directory)
    assert result.exit_code == 2
    assert message in result.stdout
    assert result.stdout.endswith(": corrupt: the node will refuse to start\n")
    assert not can_start(directory)


def test_check_and_startup_report_the_same_corrupt_record(directory: Path) -> None:
    record_damaged(directory)
    findings = scan_directory(str(directory)).findings
    (finding,) = (f for f in findings if f.severity == Severity.CORRUPT)
    with pytest.raises(CorruptionError, match=rf"offset {finding.offset}: entry {finding.index} "):
        dengine.open(directory)


def newer_meta(directory: Path) -> None:
    for at in (8, PAGE + 8):
        change(directory / "meta", at, b"\x02")


def newer_segment(directory: Path) -> None:
    segment(directory).write_bytes(of_format(segment(directory).read_bytes(), 2))


def linked(directory: Path) -> None:
    file = segment(directory)
    shutil.move(file, directory.with_name("away"))
    file.symlink_to(directory.with_name("away"))


def linked_meta(directory: Path) -> None:
    shutil.move(directory / "meta", directory.with_name("away"))
    (directory / "meta").symlink_to(directory.with_name("away"))


def pipe(directory: Path) -> None:
    os.mkfifo(directory / "log" / f"{9:016x}.seg")


@pytest.mark.parametrize(
    ("damage", "message"),
    [
        (newer_meta, "meta: has a newer format"),
        (newer_segment, "0001.seg offset 0: has a newer format"),
        (linked, "0001.seg: is a symbolic link and was not opened"),
        (linked_meta, "meta: is a symbolic link and was not opened"),
        (pipe, "0009.seg: is the wrong type of file and was not opened"),
    ],
)
def test_files_that_cannot_be_checked(directory: Path, damage: Damage, message: str) -> None:
    damage(directory)
    before = sorted(directory.rglob("*"))
    result = run("check", directory)
    assert (result.exit_code, run("log", "dump", directory).exit_code) == (3, 3)
    assert message in result.stdout
    assert sorted(directory.rglob("*")) == before
    if damage is not pipe:  # copying a FIFO would block
        assert not can_start(directory)


def test_paths_that_are_not_data_directories(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    for *command, name in ("check", "missing"), ("log", "dump", "missing"), ("log", "dump", "file"):
        result = run(*command, tmp_path / name)
        assert result.exit_code == 3
        assert "could not be read" in result.output
    (tmp_path / "empty").mkdir()
    result = run("check", tmp_path / "empty")
    assert result.exit_code == 1
    assert "a new node will be created here" in result.stdout
    assert not list((tmp_path / "empty").iterdir())
    for usage in (("check",), ("check", tmp_path, "--jsn"), ("log", "dump", tmp_path, "--to", "x")):
        result = run(*usage)
        assert (result.exit_code, result.stdout) == (2, "")


def test_parent_or_child_of_a_data_directory_is_refused(directory: Path) -> None:
    """Otherwise it would be reported as empty and repairable."""
    for command in (("check",), ("log", "dump")):
        above = run(*command, directory.parent)
        assert (above.exit_code, f"specify one of: {directory}" in above.output) == (3, True)
        inside = run(*command, directory / "log")
        assert inside.exit_code == 3
        assert f"{directory}; specify that instead" in inside.output
        assert above.stdout == inside.stdout == ""
    assert "specify one of" in run("recover", directory.parent).output
    assert "is greater than" in run("log", "dump", directory, "--from", "9", "--to", "3").output


def test_stray_files_are_listed_without_affecting_the_verdict(directory: Path) -> None:
    names = ["log/notes", "log/0000000000000009.seg.new", "core.123", "log/1.seg", "meta.new"]
    for name in names:
        (directory / name).write_text("rubbish")
    (directory / "log" / os.fsdecode(b"\x1b[2J\xff")).touch()
    (directory / "log" / "0000000000000008.seg").write_bytes(bytes(4 * PAGE))
    (directory / "meta").chmod(0o644)
    result = checked(directory)
    assert result.exit_code == 0
    for name in names:
        assert f"fine       {name}: " in result.stdout
    assert r"fine       'log/\x1b[2J\udcff': not a dengine file" in result.stdout
    assert "meta: has mode 644: open to other users -> chmod 600" in result.stdout
    assert "0008.seg: prepared: 16384 preallocated bytes" in result.stdout
    assert can_start(directory)


# ----------------------------------------------------------------------------------------- log dump
def test_dump_shows_each_change_of_a_batch(tmp_path: Path) -> None:
    with dengine.open(tmp_path / "d") as store, store.batch() as batch:
        batch["k"] = "four"
        del batch["old"]
    assert checked(tmp_path / "d").exit_code == 0
    assert (
        ': put key "k" value 4 bytes, delete key "old"\n'
        in run("log", "dump", tmp_path / "d").stdout
    )
    rows = [
        json.loads(line)
        for line in run("log", "dump", tmp_path / "d", "--json").stdout.splitlines()
    ]
    assert next(r["changes"] for r in rows if r.get("op") == "batch") == [
        {"op": "put", "key": "k", "value_size": 4},
        {"op": "delete", "key": "old"},
    ]


def test_dump_prints_meta_segments_and_records(directory: Path) -> None:
    text = run("log", "dump", directory).stdout
    lines = text.splitlines()
    assert "meta slot 0: save " in text
    assert "meta slot 1: save " in text
    assert "0001.seg: epoch 1, 65536 bytes, anchored at entry 0 of term 0, crc " in text
    assert text.count(" (newest: all entries up to here are durable)") == 1
    records = [line.split() for line in lines if " bytes at " in line]
    assert [int(words[0]) for words in records] == list(range(1, KEYS + 5))
    assert [words[3] for words in records[:4]] == ["config", "noop", "switch", "command"]
    assert 'minimum election timeout 600 ms, members 1 "127.0.0.1:9081" incarnation ' in text
    assert 'put session 0 sequence 1 floor 1 key "key 00" value 5 bytes' in text
    assert f'delete session 0 sequence {KEYS + 1} floor {KEYS + 1} key "key 00"' in text
    assert f"after entry {KEYS + 4}; followed by zeros to the end of the file\n" in text


def test_dump_of_a_range(directory: Path) -> None:
    rows = objects("log", "dump", directory, "--from", 5, "--to", 7)
    records = [s for s in rows if s["type"] == "record"]
    assert [r["index"] for r in records] == [5, 6, 7]
    assert (
        records[0].items()
        >= {
            "kind": "command",
            "op": "put",
            "key": "key 01",
            "term": 1,
            "value_size": 5,
            "flags": 0,
            "dead": False,
        }.items()
    )
    assert "end" not in [s["type"] for s in rows]
    assert not [
        s
        for s in objects("log", "dump", directory, "--from", 99)
        if s["type"] == "record" or s.get("state") == "live"
    ]


def test_dump_escapes_binary_keys(tmp_path: Path) -> None:
    with dengine.open(tmp_path / "d") as store:
        store[b"\xff\x00"] = b"v"
        store["\x1b[2Jclear"] = "v"
    text = run("log", "dump", tmp_path / "d").stdout
    assert "\x1b" not in text
    assert r"key b'\xff\x00'" in text
    assert r"key b'\x1b[2Jclear'" in text
    assert "/wA=" in [s.get("key_base64") for s in objects("log", "dump", tmp_path / "d")]


def test_dump_and_check_of_truncated_entries(tmp_path: Path) -> None:
    """Records after the anchor of a newer segment are shown as dead."""
    (tmp_path / "d" / "log").mkdir(parents=True)
    log = LogBench(None, str(tmp_path / "d" / "log"))
    for i in range(6):
        log.append(1, COMMAND, b"old %d" % i)
    log.settle()
    log.cut(3)
    log.append(2, COMMAND, b"new")
    log.settle()
    log.close()
    rows = objects("log", "dump", tmp_path / "d")
    assert [(s["index"], s["term"], s["dead"]) for s in rows if s["type"] == "record"] == [
        (1, 1, False),
        (2, 1, False),
        (3, 1, False),
        (4, 1, True),
        (5, 1, True),
        (6, 1, True),
        (4, 2, False),
    ]
    result = run("check", tmp_path / "d")  # the missing `meta` is irrelevant here
    assert "entries 1 to 3, then 3 dead ones" in result.stdout
    assert "entries 4 to 4" in result.stdout


def test_dump_of_a_foreign_segment(directory: Path) -> None:
    """Its records are still printed, and the segment's line shows its state."""
    foreign(directory)
    rows = objects("log", "dump", directory)
    assert [s["state"] for s in rows if s["type"] == "segment"] == ["live", "foreign"]
    records = [s for s in rows if s["type"] == "record"]
    assert [r["index"] for r in records] == [*range(1, KEYS + 5), 1, 2, 3, 4]
    assert not any(r["dead"] for r in records)


def test_dump_of_a_truncated_segment(directory: Path) -> None:
    truncated_after_records(directory)
    text = run("log", "dump", directory).stdout
    assert "0001.seg: epoch 1, 20480 bytes, anchored at entry 0 of term 0, crc " in text
    assert ": live\n" in text
    assert 'key "key 19" value 5 bytes' in text


def test_dump_stops_where_the_checksum_chain_breaks(directory: Path) -> None:
    record_damaged(directory)
    result = run("log", "dump", directory)
    assert result.exit_code == 0
    assert "after entry 10: entry 11 does not match its checksum; followed by data" in result.stdout


# ------------------------------------------------------------------------------------- progress bar
@pytest.mark.long
def test_progress_bar_is_shown_only_on_a_terminal(tmp_path: Path) -> None:
    dengine.open(tmp_path).close()
    code = (
        "import sys; from dengine.cli import progress, root; progress.AFTER_S = -1.0; "
        "root(['check', sys.argv[1]])"
    )
    assert finish(child(code, tmp_path))[2] == ""
    reader, writer = pty.openpty()
    done = subprocess.run(
        [sys.executable, "-c", code, tmp_path],
        stderr=writer,
        check=True,
        env={**os.environ, "PYTHONPATH": str(ROOT), "TERM": "xterm"},
        stdout=subprocess.PIPE,
        timeout=WAIT_S,
    )
    os.close(writer)
    output = os.read(reader, 1 << 16)
    os.close(reader)
    assert b"check" in output
    assert done.stdout.endswith(b": intact\n")

"""Damaged directories: no data is silently lost, and `dengine check` agrees with startup.

This is a sample of tests/campaigns/torture/corrupt.py, which tries every bit and every length.
"""

import errno
import re
from pathlib import Path

import pytest

import dengine
from dengine.cli.fsck.findings import Severity
from dengine.cli.fsck.scan import scan_directory
from dengine.cli.fsck.verify import Verification
from dengine.errors import FormatError, StorageError
from tests.campaigns.torture.corrupt import PUTS, Bench, Damage, Table, torture, victims
from tests.campaigns.torture.directories import CAPACITY, Victim, fill, loaded, small_store, victim
from tests.campaigns.torture.start import PATH, names_of, reader_of, start
from tests.sim.disk import Disk

STEP = 1009  # a prime, so that every bit position and every part of a page is sampled


@pytest.fixture(scope="module")
def all_victims(tmp_path_factory: pytest.TempPathFactory) -> list[Victim]:
    return victims(tmp_path_factory.mktemp("victims"))


@pytest.mark.long
def test_check_passes_undamaged_directories(all_victims: list[Victim]) -> None:
    for v in all_victims:
        disk = Disk(1, CAPACITY)
        disk.keep_no_memo()
        loaded(v.files, disk)
        found = Verification(reader_of(disk), PATH.encode()).verify(*names_of(disk))
        expected = Severity.REPAIRABLE if v.name.endswith("killed") else Severity.FINE
        assert found.verdict == expected, (v.name, list(found.ordered()))
        assert (found.last, found.mark["index"]) == (len(v.records), v.proven)


@pytest.mark.long
def test_no_damage_is_silent(all_victims: list[Victim]) -> None:
    table = Table()
    for v in all_victims:
        torture(v, table, STEP)
    assert not table.trouble
    assert {outcome for _, kind, outcome in table.cases if kind == "longer"} == {"right"}
    assert all(table.totals()[outcome] for outcome in ("right", "refused", "cut", "unproven"))


@pytest.mark.long
def test_unreadable_block(all_victims: list[Victim]) -> None:
    """Fail each read in turn: `check` must name the file and offset, and startup must fail."""
    v = all_victims[0]
    for nth in range(1, 8):
        disk = Disk(1, CAPACITY)
        disk.keep_no_memo()
        loaded(v.files, disk)
        disk.fail("read", nth, errno.EIO)
        found = Verification(reader_of(disk), PATH.encode()).verify(*names_of(disk))
        assert found.verdict == Severity.UNREADABLE
        assert re.fullmatch(
            r"could not be read: Input/output error, at offset \d+", found.findings[-1].means
        )
        assert "ddrescue" in found.findings[-1].do
        assert f"{PATH}/{found.findings[-1].file}" in v.files
        assert disk.open_files == 0
        disk.fail("read", nth, errno.EIO)
        with pytest.raises(StorageError, match="Input/output error"):
            start(disk, v.setup, v.records)


@pytest.mark.parametrize("kind", ["removed", "emptied", "truncated"])
def test_lost_newest_segment_is_detected(tmp_path: Path, kind: str) -> None:
    v = victim(tmp_path, "DiskFirst", "closed", PUTS)
    path = next(p for p in v.files if v.kinds[p] == "newest segment")
    left = {"removed": None, "emptied": b"", "truncated": v.files[path][:1000]}[kind]
    assert Bench(v).run(Damage(kind, path, 0, left))[0] == "refused"


def test_bogus_segment_with_the_highest_epoch(tmp_path: Path) -> None:
    """The file is rejected, and the store opens normally once it has been removed."""
    with small_store(tmp_path, "DiskFirst") as store:
        fill(store, 0, 1)
    (tmp_path / "log" / "ffffffffffffffff.seg").touch()
    with pytest.raises(FormatError, match=r"ffffffffffffffff\.seg is not a segment of"):
        dengine.open(tmp_path)
    assert scan_directory(str(tmp_path)).verdict == Severity.CORRUPT
    (tmp_path / "log" / "ffffffffffffffff.seg").unlink()
    with small_store(tmp_path, "DiskFirst") as store:
        assert len(store) == 1


def test_harness_detects_wrong_content_and_crashes(tmp_path: Path) -> None:
    """Different content after startup counts as "silent", an unexpected exception as "crash"."""
    v = victim(tmp_path, "DiskFirst", "closed", PUTS)
    path = f"{PATH}/meta"
    nothing = Damage("bit", path, 0, v.files[path])
    assert Bench(v).run(nothing)[0] == "right"
    v.digests[-1] ^= 1
    assert Bench(v).run(nothing)[0] == "silent"
    v.digests[-1] ^= 1
    v.records[3] = v.records[3][:-1] + b"?"
    assert Bench(v).run(nothing)[0] == "silent"
    v.setup.min_timeout_ms = 0
    v.setup.from_directory = False
    assert Bench(v).run(nothing)[0] == "crash"

"""The hard state file: crashes at every point of a save, bit rot and newer formats."""

import errno
import struct

import pytest

from dengine._core.base.crc import checksum
from dengine.errors import CorruptionError, FormatError, StorageError
from tests.sim.bench_log import MetaBench
from tests.sim.disk import Disk

PAGE = 4096
SLOT = 96  # bytes of a slot that are in use
FORMAT_AT, CRC_AT, CRC_FROM, SEQUENCE_AT, DIRTY_AT = 8, 12, 16, 16, 64
CRASHES = pytest.mark.parametrize("crash", ["kill", "power_cut"])
SEEDS = range(40)


def create_meta(seed: int = 0) -> tuple[Disk, MetaBench]:
    disk = Disk(seed, 2 * PAGE)
    return disk, MetaBench(disk, create=True)


def vote_of(disk: Disk) -> tuple[int, int]:
    disk.kill()
    state = MetaBench(disk).state
    return state["term"], state["vote"]


def test_new_file_identifies_the_node() -> None:
    disk, meta = create_meta()
    meta.close()
    assert disk.names("node") == ["meta"]
    state = MetaBench(disk, cluster=0, node=0, incarnation=0).state
    assert state == {
        "cluster": 7,
        "node": 1,
        "incarnation": 9,
        "term": 0,
        "vote": 0,
        "sequence": 1,
        "dirty": 0,
        "doubt": 0,
        "known": 0,
    }


@pytest.mark.parametrize("seed", SEEDS)
def test_interrupted_creation_is_atomic(seed: int) -> None:
    for nth, call in [(n, c) for c in ("write", "sync", "rename", "sync_dir") for n in (1, 2)]:
        disk = Disk(seed, 2 * PAGE)
        disk.fail(call, nth, errno.EIO)
        try:
            MetaBench(disk, create=True)
        except StorageError:
            disk.power_cut()
        if "meta" in disk.names("node"):
            assert MetaBench(disk).state["incarnation"] == 9
        else:
            MetaBench(disk, create=True)


def test_save_is_durable_after_its_first_slot() -> None:
    _, meta = create_meta()
    version = meta.save(3, 2)
    assert meta.saved < version
    assert meta.run() == 0
    assert meta.saved == version
    assert meta.run() == 0


@CRASHES
@pytest.mark.parametrize("seed", SEEDS)
def test_crash_between_slots_keeps_the_old_or_the_new_vote(seed: int, crash: str) -> None:
    for jobs in range(3):
        disk, meta = create_meta(seed)
        meta.save(3, 2)
        meta.run(), meta.run()
        meta.save(4, 1)
        for _ in range(jobs):
            assert meta.run() == 0
        getattr(disk, crash)()
        found = vote_of(disk)
        assert found in ([(3, 2), (4, 1)] if jobs == 0 else [(4, 1)])


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("call", ["write", "sync"])
def test_crash_inside_a_slot_keeps_the_old_or_the_new_vote(seed: int, call: str) -> None:
    for nth in (1, 2):
        disk, meta = create_meta(seed)
        meta.save(3, 2)
        meta.run(), meta.run()
        meta.save(4, 1)
        disk.fail(call, nth, errno.EIO)
        errors = [meta.run(), meta.run()]
        assert errors[nth - 1] == errno.EIO
        disk.power_cut()
        assert vote_of(disk) in ([(3, 2), (4, 1)] if nth == 1 else [(4, 1)])


@pytest.mark.parametrize("seed", SEEDS)
def test_recovered_state_never_regresses(seed: int) -> None:
    """Kill between the two slots, restart, and cut the power before or during the next save."""
    for jobs in (0, 1):
        for rot in (False, True):
            disk, meta = create_meta(seed)
            meta.save(3, 2)
            meta.run()
            disk.kill()
            meta = MetaBench(disk)
            assert meta.state["term"] == 3
            meta.save(4, 1)
            for _ in range(jobs):
                meta.run()
            disk.power_cut()
            if rot:
                disk.flip("node/meta", 8 * 80)  # slot 0, which was written last
            assert vote_of(disk) in [(3, 2), (4, 1)]


@pytest.mark.parametrize("seed", SEEDS)
def test_recovered_state_is_durable(seed: int) -> None:
    """A save that a kill left in the page cache is synced before it is used."""
    disk, meta = create_meta(seed)
    meta.save(3, 2)
    disk.fail("sync", 1, errno.EIO)  # written, not synced
    meta.run()
    disk.kill()
    found = vote_of(disk)
    disk.power_cut()
    assert vote_of(disk) == found


def test_failed_sync_prevents_startup() -> None:
    """The kernel reports the error only once, so the cached page cannot be trusted."""
    disk, _ = create_meta()
    disk.fail("sync", 1, errno.EIO)
    with pytest.raises(StorageError, match="could not be synced"):
        MetaBench(disk)


def test_failed_save_is_reported() -> None:
    for call, error in [("write", errno.ENOSPC), ("sync", errno.EIO)]:
        disk, meta = create_meta()
        meta.save(3, 2)
        disk.fail(call, 1, error)
        assert meta.run() == error
        assert meta.saved == 0


def test_short_write_is_resumed() -> None:
    disk, meta = create_meta()
    for keep in (1, 100, 512):
        disk.shorten(1, keep)
        meta.save(keep, 1)
        assert meta.run() == meta.run() == 0
    disk.shorten(1, 10)
    meta.save_now()
    assert vote_of(disk) == (512, 1)


@pytest.mark.parametrize("slot", [0, 1])
def test_one_corrupt_slot_is_tolerated_and_repaired(slot: int) -> None:
    disk, meta = create_meta()
    meta.save(3, 2)
    meta.run(), meta.run()
    good = disk.read("node/meta")
    for bit in range(slot * 8 * PAGE, slot * 8 * PAGE + 8 * SLOT):
        disk.put("node/meta", good)
        disk.flip("node/meta", bit)
        try:
            assert vote_of(disk) == (3, 2)
        except FormatError:  # corruption must not look like a newer format
            pytest.fail(f"bit {bit} was taken for a newer format")
        assert disk.durable("node/meta")[:SLOT] == disk.durable("node/meta")[PAGE:][:SLOT]
    for block in range(slot * PAGE, (slot + 1) * PAGE, 512):
        disk.put("node/meta", good[:block] + bytes(512) + good[block + 512 :])
        assert vote_of(disk) == (3, 2)


def test_every_truncation_is_tolerated_or_refused() -> None:
    disk, meta = create_meta()
    meta.save(3, 2)
    meta.run(), meta.run()
    good = disk.read("node/meta")
    for size in range(0, len(good), 8):
        disk.put("node/meta", good[:size])
        if size < SLOT - 8:  # the last field is 0
            with pytest.raises(CorruptionError, match="both copies"):
                MetaBench(disk)
        else:
            assert vote_of(disk) == (3, 2)


def test_two_corrupt_slots_are_refused_and_left_unchanged() -> None:
    disk, _ = create_meta()
    disk.flip("node/meta", 8 * 40)
    disk.flip("node/meta", 8 * (PAGE + 41))
    before = disk.read("node/meta")
    with pytest.raises(CorruptionError, match="vote is lost"):
        MetaBench(disk)
    assert disk.read("node/meta") == before


def newer(page: bytes, offset: int, value: int, sequence: int) -> bytes:
    page = bytearray(page)
    page[offset] = value
    struct.pack_into("<Q", page, SEQUENCE_AT, sequence)
    struct.pack_into("<I", page, CRC_AT, checksum(page[CRC_FROM:SLOT]))
    return bytes(page)


@pytest.mark.parametrize(("offset", "value"), [(FORMAT_AT, 2), (DIRTY_AT, 2), (DIRTY_AT + 1, 2)])
def test_newer_format_is_refused(offset: int, value: int) -> None:
    disk, _ = create_meta()
    good = disk.read("node/meta")
    for slots in ((0,), (0, 1)):  # one slot: its first save was interrupted
        pages = [good[:PAGE], good[PAGE:]]
        for slot in slots:
            pages[slot] = newer(pages[slot], offset, value, 2)
        disk.put("node/meta", b"".join(pages))
        with pytest.raises(FormatError, match="newer format"):
            MetaBench(disk)
        assert disk.read("node/meta") == b"".join(pages)


def test_missing_file_is_an_error() -> None:
    with pytest.raises(StorageError, match="could not be opened"):
        MetaBench(Disk())


# ---------------------------------------------------------------------------- the recovering state
OLD_BOOT, NEW_BOOT = bytes(16), bytes(15) + b"\1"  # boot ids


@pytest.mark.parametrize(
    ("mem_first", "boot", "now", "recovering"),
    [
        (True, NEW_BOOT, True, 1),
        (True, NEW_BOOT, False, 1),  # the previous run's strategy decides
        (False, NEW_BOOT, True, 0),
        (False, NEW_BOOT, False, 0),
        (True, OLD_BOOT, True, 0),
    ],
)  # after a kill the page cache is intact
def test_losing_the_page_cache_under_mem_first_sets_recovering(
    mem_first: bool, boot: bytes, now: bool, recovering: int
) -> None:
    disk = Disk(0, 2 * PAGE)
    MetaBench(disk, create=True, mem_first=mem_first)
    disk.kill()
    MetaBench(disk).begin(boot, now)
    for _ in range(2):  # the flag persists until it is cleared
        disk.kill()
        meta = MetaBench(disk)
        meta.begin(boot, now)
        assert meta.state["doubt"] == recovering
        assert meta.state["dirty"] == now


def killed(boot: bytes = OLD_BOOT) -> Disk:
    """Return the disk of a MemFirst node that was killed."""
    disk = Disk(0, 2 * PAGE)
    MetaBench(disk, create=True, mem_first=True, boot_id=boot).begin(boot, True)
    disk.kill()
    return disk


@pytest.mark.parametrize(
    ("event", "boot", "recovering"),
    [
        ("kill", OLD_BOOT, 0),
        ("kill", NEW_BOOT, 0),  # a container may get a new boot id at each start
        ("evict", OLD_BOOT, 0),  # the kernel wrote the pages back and evicted them
        ("evict", NEW_BOOT, 1),  # indistinguishable from a power failure
        ("mount_again", OLD_BOOT, 1),  # the volume was detached and lost unsynced data
        ("mount_again", NEW_BOOT, 1),
        ("power_cut", NEW_BOOT, 1),
    ],
)
def test_page_cache_loss_is_detected_from_kernel_state(
    event: str, boot: bytes, recovering: int
) -> None:
    disk = killed()
    getattr(disk, event)()
    meta = MetaBench(disk)
    meta.begin(boot, True)
    assert meta.state["doubt"] == recovering


@pytest.mark.parametrize(("boot", "recovering"), [(OLD_BOOT, 0), (NEW_BOOT, 1)])
def test_boot_id_decides_without_kernel_state(boot: bytes, recovering: int) -> None:
    disk = killed()
    disk.keep_no_memo()
    meta = MetaBench(disk)
    meta.begin(boot, True)
    assert meta.state["doubt"] == recovering


def test_crash_before_the_recovering_flag_is_saved_does_not_clear_it() -> None:
    for nth, call in [(n, c) for c in ("write", "sync") for n in (1, 2)]:
        disk = killed()
        disk.mount_again()
        disk.fail(call, nth, errno.EIO)
        with pytest.raises(StorageError):
            MetaBench(disk).begin(OLD_BOOT, True)
        disk.kill()
        meta = MetaBench(disk)
        meta.begin(OLD_BOOT, True)
        assert meta.state["doubt"]


def test_file_without_a_mount_id_does_not_set_recovering() -> None:
    """Earlier releases do not record the mount, and leave zeros in that field."""
    disk = killed()
    disk.evict()
    page = disk.read("node/meta")
    for slot in (0, PAGE):
        disk.write("node/meta", slot + 256, bytes(16))
    assert page != disk.read("node/meta")
    meta = MetaBench(disk)
    meta.begin(OLD_BOOT, True)
    assert not meta.state["doubt"]


def test_clean_shutdown_neither_sets_nor_clears_recovering() -> None:
    disk = Disk(0, 2 * PAGE)
    MetaBench(disk, create=True, mem_first=True).end()
    disk.power_cut()
    meta = MetaBench(disk)
    meta.begin(NEW_BOOT, True)
    assert not meta.state["doubt"]
    meta.doubt()
    meta.end()
    disk.power_cut()
    meta = MetaBench(disk)
    meta.begin(OLD_BOOT, True)
    assert meta.state["doubt"], "a clean shutdown must not clear the flag"


def test_first_save_at_startup_is_atomic() -> None:
    """No crash may persist the new boot id and strategy without the recovering flag."""
    for seed in SEEDS:
        for nth, call in [(n, c) for c in ("write", "sync") for n in (1, 2)]:
            disk = Disk(seed, 2 * PAGE)
            MetaBench(disk, create=True, mem_first=True)
            disk.power_cut()
            meta = MetaBench(disk)
            disk.fail(call, nth, errno.EIO)
            with pytest.raises(StorageError):
                meta.begin(NEW_BOOT, False)
            disk.power_cut()
            meta = MetaBench(disk)
            meta.begin(NEW_BOOT, False)
            assert meta.state["doubt"]


def test_failed_sync_sets_recovering_at_the_next_start() -> None:
    disk, meta = create_meta()
    meta.save(3, 2)
    meta.run(), meta.run()
    meta.lie()
    assert vote_of(disk) == (3, 2)
    meta = MetaBench(disk)
    meta.begin(OLD_BOOT, False)
    assert meta.state["doubt"]


@pytest.mark.parametrize("call", ["write", "sync"])
def test_failed_sync_is_recorded_in_shared_memory_if_the_save_fails(call: str) -> None:
    disk, meta = create_meta()
    disk.fail(call, 1, errno.EIO)
    meta.lie()
    disk.kill()
    for _ in range(2):
        meta = MetaBench(disk)
        meta.begin(OLD_BOOT, False)
        assert meta.state["doubt"]
        assert disk.names("/dev/shm") == [], "the flag is now saved in `meta`"
        disk.kill()

"""The memory file of a shared store: who may change it, and when its memory is freed."""

import ctypes
import gc
import mmap
import os
import random
import socket
import tempfile
from contextlib import contextmanager
from pathlib import Path

import pytest

import dengine
from dengine._api.many import Progress
from dengine._core.shared.direct import NodeMemory
from dengine._core.shared.table import NodeTable, discard_stores
from dengine._server.shared import memory as node_memory
from dengine._shared.handshake import greet
from dengine.errors import NoMemoryError
from tests.shared.processes import WAIT_S, kill, memory_mib, node_pid, paused
from tests.support.cluster import Cluster, eventually
from tests.support.features import needs_direct_reads
from tests.support.processes import child, finish, in_fork
from tests.support.requirements import needs_root

MIB = 1 << 20
NOBODY = 65534
SEQUENCE = 48 * 8  # see store/published.pxd
DATA = {b"%d" % i: bytes([i % 251]) * (100_000 if i % 100 == 0 else 1000) for i in range(20_000)}


@contextmanager
def files_of(path):
    """Yield the descriptors of the table and the store, which keep both like an idle reader."""
    welcome = greet(str(path), os.urandom(16), lambda: None)
    socket.close(welcome.fd)
    try:
        yield welcome.files
    finally:
        welcome.close_files()


def mib(fd):
    return os.fstat(fd).st_blocks * 512 / MIB


def opened(path, **options):
    return dengine.open(path, shared=True, strategy="MemFirst", **options)


@needs_direct_reads
def test_reader_cannot_change_or_shrink_it(path):
    with opened(path) as db, files_of(path) as files:
        db.update(DATA)
        assert db["0"] == DATA[b"0"]
        inodes = {str(os.fstat(fd).st_ino) for fd in files}
        maps = [line.split() for line in Path("/proc/self/maps").read_text().splitlines()]
        assert [each[1] for each in maps if each[4] in inodes and "memfd" in each[5]] == [
            "r--s"
        ] * 2
        for fd in files:
            with pytest.raises(PermissionError):
                os.ftruncate(fd, 0)


@needs_root
def test_another_user_gets_it_read_only(tmp_path):
    def attach():
        os.chdir(node.data)
        os.setuid(NOBODY)
        with files_of(".") as (_, store):
            assert b"a value" in os.pread(store, 4 * MIB, 0)
            with pytest.raises(OSError, match="Bad file descriptor"):
                os.pwrite(store, b"\0", 8 * MIB)
            with pytest.raises(PermissionError):
                os.open(f"/proc/self/fd/{store}", os.O_RDWR)

    with Cluster(tmp_path, 1) as cluster, dengine.connect(cluster.nodes[1].data) as db:
        node, db["k"] = cluster.nodes[1], "a value"
        node.data.chmod(0o755)
        (node.data / "socket").chmod(0o777)
        in_fork(attach)


@pytest.mark.long
@pytest.mark.parametrize("end", ["close", "kill", "kill and close"])
def test_it_is_freed_beside_idle_readers(path, end):
    with opened(path) as db, files_of(path) as (_, store):
        db.update(DATA)
        assert mib(store) > 40
        if end != "close":
            kill(node_pid(path))
        if end == "kill":
            assert db["19999"] == DATA[b"19999"]
        else:
            db.close()
        assert mib(store) == 0


@pytest.mark.long
def test_server_frees_it(tmp_path):
    with Cluster(tmp_path, 1) as cluster, files_of(cluster.nodes[1].data) as (_, store):
        assert mib(store) > 0
        assert cluster.terminate(1) == 0
        assert mib(store) == 0


@pytest.mark.long
def test_closed_table_proves_no_death(path):
    with opened(path) as db, files_of(path) as (table, store), mmap.mmap(table, 0) as words:
        db["k"] = "v"
        with paused(node_pid(path)):
            words[SEQUENCE] |= 1
            (node := NodeMemory(table, True)).map(store)
            assert node.is_mapped
            assert node.revision is None
            node.unmap()
            assert mib(store) > 0
        assert db["k"] == b"v"


@pytest.mark.long
@pytest.mark.parametrize("limit", [None, 300 * MIB])
def test_deleted_data_returns_to_the_kernel(path, limit):
    with opened(path, memory_bytes=limit) as db, files_of(path) as (_, store):
        for _ in range(2):
            db.update(DATA)
            db.update({b"large/%d" % i: bytes(3 * MIB) for i in range(10)})
            assert 70 < mib(store) < 85
            with paused(node_pid(path)):
                assert all(db[key] == value for key, value in DATA.items())
            db.clear()
            eventually("it is freed", lambda: mib(store) < 8, WAIT_S)


@pytest.mark.long
@pytest.mark.parametrize("size", [1000, 10_000])
def test_memory_returns_when_an_iterator_ends(path, size):
    with opened(path) as db, files_of(path) as (_, store):
        db.update(data := {b"%06d" % i: bytes(size) for i in range(60 * MIB // size)})
        keys = db.keys()
        deletions = [(key, None) for i, key in enumerate(data) if i % (MIB // size)]
        db._write(deletions, Progress("deleted"))
        db["large"] = bytes(2 * MIB)  # memory is checked after each MiB of log
        db["k"] = "v"
        assert mib(store) > 60
        keys.close()
        del keys
        eventually("it is freed", lambda: mib(store) < 20, WAIT_S)


@pytest.mark.long
def test_locked_mapping_is_unlocked_before_it_grows(path):
    """After mlockall, the kernel would give memory to all of the sparse file."""
    with opened(path) as db, files_of(path) as (_, store):
        maps = [line.split() for line in Path("/proc/self/maps").read_text().splitlines()]
        [at] = [each[0] for each in maps if each[4] == str(os.fstat(store).st_ino)]
        start = ctypes.c_void_p(int(at.partition("-")[0], 16))
        assert ctypes.CDLL(None).mlock(start, 2 * MIB) == 0
        db["large"] = bytes(3 * MIB)
        assert len(db["large"]) == 3 * MIB
        assert memory_mib(os.getpid(), "VmLck") == 0


@pytest.mark.long
def test_blocks_of_any_size_are_reused(path):
    rng, expected = random.Random(1), {}
    with opened(path) as db, files_of(path) as (_, store):
        for _ in range(1500):
            key, size = b"%d" % rng.randrange(60), int(2 ** rng.uniform(11, 21.2))
            db[key] = expected[key] = rng.randbytes(8) * (size // 8)
        assert mib(store) < 80
        with paused(node_pid(path)):
            assert all(db[key] == value for key, value in expected.items())


@pytest.mark.long
def test_memory_limit_counts_it(path):
    with opened(path, memory_bytes=150 * MIB) as db, files_of(path) as (_, store):
        with pytest.raises(NoMemoryError):
            all(db.put(str(i), bytes(100_000)) for i in range(1500))
        assert 20 < mib(store) < 110


@pytest.mark.long
def test_it_is_not_used_if_its_holes_count_as_memory(tmp_path):
    """gVisor derives the number of a file's blocks from its size."""
    cluster = Cluster(tmp_path, 1)
    cluster.prelude = (
        "import os; real = os.fstat; os.fstat = lambda fd: "
        "os.stat_result(s := real(fd), s.__reduce__()[1][1] | {'st_blocks': s.st_size // 512})"
    )
    with cluster, dengine.connect(cluster.nodes[1].data) as db:
        db["k"] = "v"
        assert (db["k"], db._attachment.node.is_mapped) == (b"v", False)


class Forker(dengine.Machine):
    @dengine.query
    def fork(self) -> None:
        def use_and_free_everything():
            with tempfile.TemporaryDirectory() as name, dengine.open(name) as own:
                own.update(dict.fromkeys(DATA, b"the child's"))
                assert own["5"] == b"the child's"
            table.close()
            discard_stores()

        [table] = [each for each in gc.get_objects() if type(each) is NodeTable]
        before = os.pread(table.fds[0], 4096, 0)
        in_fork(use_and_free_everything)
        assert os.pread(table.fds[0], 4096, 0) == before

    def save(self) -> bytes:
        return b""

    def load(self, state: bytes) -> None:
        pass


@pytest.mark.long
def test_forked_child_of_the_node_changes_nothing(path):
    with opened(path, machines={"forker": Forker}) as db:
        db.update(DATA)
        pid = node_pid(path)
        db.machine("forker").fork()
        with paused(pid):
            assert all(db.get(key, timeout=1) == value for key, value in DATA.items())
        assert db.put("k", "v")
        assert node_pid(path) == pid


@pytest.mark.long
@pytest.mark.parametrize("limit", ["AS", "DATA", "FSIZE"])
@pytest.mark.parametrize("is_starter", [False, True])
def test_process_with_a_limit(path, limit, is_starter):
    code = f"""if True:
        import resource, sys, dengine
        resource.setrlimit(resource.RLIMIT_{limit}, (1 << 30, 1 << 30))
        with dengine.connect(sys.argv[1]) as db:
            db["k"] = "v"
            print(db["k"], db._attachment.node.is_mapped)"""
    with opened(path) as db:
        if is_starter:
            db.close()
        is_direct = not is_starter and limit != "AS"
        assert finish(child(code, path)) == (0, f"b'v' {is_direct}\n", "")


@pytest.mark.parametrize(
    ("release", "policy", "huge_pages"),
    [
        ("6.14.0-37-generic", "[never]", [True]),
        ("6.15.0", "[never]", [False]),
        ("6.17.0-14-generic", "always [advise]", [False]),
        ("6.17.0-14-generic", "[always] advise", []),  # the store stays private
        ("6.12.0-124.el10_1.x86_64", "[never]", [False]),
        ("7.0.1", "[always]", [True]),
    ],
)
def test_no_huge_pages_where_freeing_one_can_corrupt_a_read(
    tmp_path, monkeypatch, release, policy, huge_pages
):
    calls = []
    (tmp_path / "shmem_enabled").write_text(policy)
    monkeypatch.setattr(node_memory, "HUGE_PAGES", tmp_path)
    monkeypatch.setattr(node_memory, "share_stores", lambda _, huge: calls.append(huge))
    monkeypatch.setattr(os, "uname", lambda: os.uname_result(("Linux", "", release, "", "")))
    node_memory.share_memory()
    assert calls == huge_pages

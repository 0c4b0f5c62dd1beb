"""dengine.open(directory, readonly=True), and the commands that use it."""

import copy
import fcntl
import os
import pickle
import shutil
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import dengine
from dengine import errors
from dengine._node.downtime import read_offsets, write_offsets
from dengine._shared.attachment import Attachment
from dengine._system.dirlock import shared_lock
from dengine._system.files import Files
from tests.campaigns.torture import corrupt
from tests.campaigns.torture.directories import HOW
from tests.campaigns.torture.start import PATH
from tests.shared.ledger import Ledger
from tests.support.cluster import Cluster, eventually
from tests.support.processes import child, finish, in_fork

DATA = {b"user/%d" % i: b'"name %d"' % i for i in range(30)}


@pytest.fixture
def path(tmp_path):
    """A closed store, with half of its data in a snapshot."""
    with dengine.open(tmp_path / "s", strategy="MemFirst") as store:
        store.update([*DATA.items()][:15])
        store.snapshot()
        store.update(DATA)
    return tmp_path / "s"


def state_of(path):
    return {
        file: (file.stat().st_mtime_ns, file.is_file() and file.read_bytes())
        for file in [path, *path.rglob("*")]
    }


def command(*words):
    return subprocess.run(
        [sys.executable, "-m", "dengine", *map(str, words)], capture_output=True, timeout=60
    )


def pass_time(path, seconds):
    with Files(str(path)) as files:
        wall_ms, boot, boot_ms = offsets = read_offsets(files)
        ms = seconds * 1000
        write_offsets(files, type(offsets)(wall_ms - ms, boot, boot_ms - ms))


def test_reads_leave_nothing_behind(path):
    before = state_of(path), os.listdir("/proc/self/fd"), os.listdir("/proc/self/task")
    with dengine.open(path, readonly=True) as store:
        assert isinstance(store, dengine.Store)
        assert "read-only" in repr(store)
        assert (store == DATA, len(store), store.revision) == (True, 30, 2)
        assert store.get_many(["user/1", "x"]) == [b'"name 1"', None]
        assert list(store.keys("user/2", limit=2)) == [b"user/2", b"user/20"]
        assert store.typed("user/", str)["7"] == "name 7"
        assert store.item("user/1").version == 2
        assert store.transact(lambda t: t["user/3"]) == b'"name 3"'
        assert store.txn(then=[{"count": {"prefix": "user/"}}]).results == [30]
        assert state_of(path) == before[0]
        assert len(os.listdir("/proc/self/fd")) <= len(before[1])
        assert {*os.listdir("/proc/self/task")} <= {*before[2]}
    with pytest.raises(errors.ClosedError):
        store.get("user/1")


@pytest.mark.parametrize(
    "call",
    [
        lambda s: s.put("k", "v"),
        lambda s: s.put("k", "v", ttl=1),
        lambda s: s.delete("user/1"),
        lambda s: s.add("n"),
        lambda s: s.update(k="v"),
        lambda s: s.clear(),
        lambda s: s.popitem(),
        lambda s: s.delete_range("user/"),
        lambda s: s.transact(lambda t: t.put("k", "v")),
        lambda s: s.typed().update(a=1, b=2),
        lambda s: s.lease().__enter__(),
        lambda s: s.lock("job").__enter__(),
        lambda s: s.lead("job", print),
        lambda s: s.once("job", int, int),
        lambda s: s.watch("k"),
        lambda s: s.mirror().__enter__(),
        lambda s: s.machine("ledger"),
        lambda s: s.snapshot(),
    ],
)
def test_everything_else_says_why_it_fails(path, call):
    with dengine.open(path, readonly=True) as store:
        with pytest.raises(errors.RequestError, match="readonly=True"):
            call(store)
        assert store == DATA


def test_data_survives_a_fork_and_later_writes(path):
    def in_child():
        assert store == DATA

    with dengine.open(path, readonly=True) as store:
        with dengine.open(path, lock_timeout=0) as writer:
            writer["new"] = "v"
        in_fork(in_child)
        assert copy.copy(store) == copy.deepcopy(store) == store == DATA
        assert pickle.loads(pickle.dumps(store)) == {**DATA, "new": "v"}


@pytest.mark.parametrize("counts", [True, False])
def test_keys_expire_as_in_a_normal_open(tmp_path, counts):
    with dengine.open(tmp_path, count_downtime=counts) as store:
        store.put("short", "v", ttl=100)
        store.put("long", "v", ttl=10_000)
    if counts:
        pass_time(tmp_path, 200)
    with dengine.open(tmp_path, readonly=True) as loaded, dengine.open(tmp_path) as store:
        assert [*loaded] == [*store] == [b"long", b"short"][: 2 - counts]


@pytest.mark.parametrize("shared", [False, True])
@pytest.mark.parametrize("lock_file", [True, False])
def test_open_store_is_refused(path, shared, lock_file):
    with dengine.open(path, shared=shared):
        if not lock_file:
            (path / "lock").unlink()
        with pytest.raises(errors.LockedError, match=r"dengine\.connect"):
            dengine.open(path, readonly=True)


@pytest.mark.long
def test_helper_without_users_gives_way(path):
    code = "import os, sys, dengine; db = dengine.connect(sys.argv[1]); db['k'] = 'v'; os._exit(0)"
    assert finish(child(code, path))[0] == 0
    with dengine.open(path, readonly=True) as store:
        assert store["k"] == b"v"


def test_helper_waits_for_its_starter(path, monkeypatch):
    def start_and_try_to_read(*arguments):
        is_started = start(*arguments)
        with pytest.raises(errors.LockedError):
            dengine.open(path, readonly=True)
        return is_started

    start = Attachment._start
    monkeypatch.setattr(Attachment, "_start", start_and_try_to_read)
    with dengine.connect(path) as db:
        assert db.put("k", "v") == 3


@pytest.mark.parametrize("shared", [False, True])
def test_writer_waits_for_a_load(path, shared):
    def write():
        with dengine.open(path, shared=shared, lock_timeout=0) as store:
            return store.put("k", "v")

    def is_refused():
        return data_or_error(path, readonly=True) is errors.LockedError

    with ThreadPoolExecutor(1) as pool:
        with Files(str(path)) as files, shared_lock(files):
            dengine.open(path, readonly=True).close()
            writing = pool.submit(write)
            eventually("later readers do not overtake it", is_refused, 60)
            assert not writing.done()
        assert writing.result(60) == 3


def test_load_holds_the_lock(path, monkeypatch):
    def is_locked(_):
        with Files(str(path)) as files, pytest.raises(BlockingIOError):
            fcntl.flock(files.fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        checked.set()
        return True

    checked = threading.Event()
    monkeypatch.setattr("dengine._core.node.readonly.is_formed", is_locked)
    dengine.open(path, readonly=True).close()
    assert checked.is_set()


def test_other_directories_are_refused(tmp_path, path):
    for missing in (tmp_path / "none", tmp_path, path / "meta"):
        with pytest.raises(errors.StorageError, match="needs an existing store"):
            dengine.open(missing, readonly=True)
    assert os.listdir(tmp_path) == ["s"]
    with pytest.raises(errors.ConfigError):
        dengine.open(path, readonly=True, shared=True)


@pytest.mark.long
def test_member_of_a_cluster_is_refused(tmp_path):
    with Cluster(tmp_path) as cluster:
        cluster.terminate(leader := cluster.wait_leader())
        with pytest.raises(errors.FormatError, match="has the voters"):
            dengine.open(cluster.nodes[leader].data, readonly=True)


def test_copy_without_empty_files(tmp_path):
    with dengine.open(tmp_path) as store:
        store.update(DATA)
    (tmp_path / "snapshot").rmdir()
    (tmp_path / "lock").unlink()
    assert dengine.open(tmp_path, readonly=True) == DATA


@pytest.mark.long
def test_commands_write_nothing(tmp_path):
    path = tmp_path / "s"
    with dengine.open(path, machines={"ledger": Ledger()}) as store:
        store.put("k", "v", ttl=1000)
        store.put("expired", "v", ttl=100)
        store.machine("ledger").pay(5)
    pass_time(path, 200)
    before = state_of(path)
    assert command("get", "k", "--dir", path).stdout == b"v"
    assert command("get", "K", "--dir", path).returncode == 1
    assert command("list", "--dir", path).stdout == b"k\tv\n"
    assert command("list", "--count", "--dir", path).stdout == b"1\n"
    assert command("backup", "--dir", path, tmp_path / "file").returncode == 0
    (tmp_path / "piped").write_bytes(command("backup", path, "-").stdout)
    assert state_of(path) == before
    for backup in ("file", "piped"):
        new = tmp_path / f"{backup}.d"
        assert command("restore", tmp_path / backup, new).returncode == 0
        with dengine.open(new, machines={"ledger": Ledger()}) as store:
            assert store == {"k": "v"}
            assert 700 < store.item("k").remaining < 801
            assert store.machine("ledger").total() == 5


def test_remaining_ttls_stand_still(tmp_path):
    with dengine.open(tmp_path) as store:
        store.put("k", "v", ttl=1000)
    with dengine.open(tmp_path, readonly=True) as store:
        assert len({store.item("k").remaining for _ in range(20_000)}) == 1


def data_or_error(path, **options):
    try:
        with dengine.open(path, **options) as store:
            return dict(store.items())
    except errors.StorageError as error:
        return type(error)


@pytest.mark.long
@pytest.mark.parametrize(("strategy", "how"), corrupt.VICTIMS)
def test_damaged_directory_gives_what_a_normal_open_gives(tmp_path, strategy, how):
    files = HOW[how](tmp_path / "original", strategy, corrupt.PUTS)
    damages = [*corrupt.damages(files, corrupt.SHORT_STEP)]
    chosen = [each for i, each in enumerate(damages) if i % 17 == 0 or not each.data]
    path, loaded = tmp_path / "damaged", 0
    for damage in [corrupt.Damage("none", ""), *chosen]:
        shutil.rmtree(path, ignore_errors=True)
        for name in ("log", "snapshot"):
            (path / name).mkdir(parents=True)
        for name, data in {**files, damage.path: damage.data}.items():
            if data is not None:
                (path / name.removeprefix(f"{PATH}/")).write_bytes(data)
        before = state_of(path)
        found = data_or_error(path, readonly=True)
        assert state_of(path) == before, damage
        expected = data_or_error(path)
        assert found == expected or (type(found) is type(expected) is type), damage
        loaded += isinstance(found, dict)
    assert 0 < loaded < len(chosen)

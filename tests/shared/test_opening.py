"""Opening and closing a shared store: the helper's life cycle, and unusable directories."""

import asyncio
import json
import os
import pwd
import shutil
import signal
import socket
import subprocess
import tempfile
import threading
from pathlib import Path

import pytest

import dengine
from dengine._shared import attachment
from dengine.errors import ConfigError, LockedError, StorageError
from tests.released.make import unpacked
from tests.shared.ledger import Ledger
from tests.shared.processes import WAIT_S, engine_on, helpers, kill, node_pid, paused, state_of
from tests.support.cluster import eventually
from tests.support.engines import run
from tests.support.processes import child, finish, in_fork
from tests.support.requirements import needs_root
from tests.support.volumes import needs_mounts, run_on_volume

NOBODY = 65534


def test_last_close_waits_for_the_helper(path):
    first, second = dengine.open(path, shared=True), dengine.open(path, shared=True)
    [pid] = helpers(path)
    first["k"] = "v"
    first.close()
    assert (second["k"], helpers(path)) == (b"v", [pid])
    second.close()
    assert helpers(path) == []
    assert not (path / "socket").exists()
    with dengine.open(path, lock_timeout=0) as store:
        assert store["k"] == b"v"


@pytest.mark.long
def test_helper_exits_after_its_users_have_died(path):
    finish(
        child(
            "import dengine, os, sys; s = dengine.open(sys.argv[1], shared=True);"
            "os.kill(os.getpid(), 9)",
            path,
        )
    )
    eventually("the helper exits", lambda: not helpers(path), WAIT_S)
    assert "stopping without users" in (path / "node.log").read_text()


@pytest.mark.long
def test_exit_without_close_stops_the_helper(path):
    program = "import dengine, sys; s = dengine.open(sys.argv[1], shared=True); s['k'] = 'v'"
    assert finish(child(program, path)) == (0, "", "")
    assert helpers(path) == []


@pytest.mark.long
def test_helper_inherits_nothing(path, tmp_path):
    with open(tmp_path / "inheritable", "w") as file:
        os.set_inheritable(file.fileno(), True)
        with dengine.open(path, shared=True):
            pid = node_pid(path)
            assert os.getpgid(pid) == os.getsid(pid) == pid
            files = [os.path.realpath(each) for each in Path(f"/proc/{pid}/fd").iterdir()]
            assert file.name not in files
            assert os.readlink(f"/proc/{pid}/cwd") == "/"
            assert [os.readlink(f"/proc/{pid}/fd/{fd}") for fd in range(3)] == [
                os.devnull,
                f"{path}/node.log",
                f"{path}/node.log",
            ]
            with pytest.raises(ChildProcessError):
                os.waitpid(pid, os.WNOHANG)


@pytest.mark.long
def test_unshared_opener_beside_a_shared_one(path):
    with dengine.open(path, shared=True), pytest.raises(LockedError, match="shared=True"):
        dengine.open(path, lock_timeout=0)
    with dengine.open(path), pytest.raises(LockedError, match=r"this process.*shared=True"):
        dengine.open(path, shared=True)
    holder = child(
        "import dengine, sys; s = dengine.open(sys.argv[1]); print(flush=True);s['k'] = input()",
        path,
        stdin=subprocess.PIPE,
    )
    with holder:
        holder.stdout.readline()
        with pytest.raises(LockedError, match=rf"pid {holder.pid}.*shared=True"):
            dengine.open(path, shared=True, lock_timeout=0)
        holder.stdin.write(b"v\n")
        holder.stdin.flush()
        with dengine.open(path, shared=True, lock_timeout=WAIT_S) as store:
            assert store["k"] == b"v"


@pytest.mark.parametrize("name", [b"d" * 200 + b"/" + b"e" * 200, b"\xff\xfe " + b"d" * 100])
@pytest.mark.long
def test_unusual_path(tmp_path, name):
    path = os.path.join(os.fsencode(tmp_path), name)
    with dengine.open(path, shared=True) as store:
        store["k"] = "v"
        assert os.path.isfile(store.snapshot())
        kill(node_pid(Path(os.fsdecode(path))))
        assert store["k"] == b"v"


def test_stale_socket_is_replaced(path):
    path.mkdir()
    with socket.socket(socket.AF_UNIX) as stale:
        stale.bind(str(path / "socket"))
    with dengine.open(path, shared=True) as store:
        store["k"] = "v"
        assert (path / "socket").stat().st_mode & 0o777 == 0o600


def test_helper_keeps_the_files_of_other_programs(path):
    path.mkdir()
    files = [path / name for name in ("socket", "start", "node.log", "node.log.1")]
    for file in files:
        file.write_text("mine")
    with pytest.raises(StorageError, match=r"`socket`.*did not create"):
        dengine.open(path, shared=True)
    assert {file.read_text() for file in files} == {"mine"}


@pytest.mark.long
def test_log_rotation(path):
    log, older = path / "node.log", path / "node.log.1"

    def fill():
        with log.open("a") as file:
            file.write("line\n" * 300_000)
        eventually("it is rotated", lambda: os.stat(f"/proc/{pid}/fd/2").st_size < 1000, WAIT_S)

    with dengine.open(path, shared=True):
        pid = node_pid(path)
        fill()
        assert "serving" in older.read_text()
        fill()
        assert "serving" not in older.read_text()
        older.write_text("mine")
        fill()
        assert older.read_text() == "mine"


@pytest.mark.long
def test_log_is_rotated_by_a_helper_that_exits_at_once(path):
    dengine.open(path, shared=True).close()
    with (path / "node.log").open("a") as file:
        file.write("line\n" * 300_000)
    dengine.open(path, shared=True).close()
    assert (path / "node.log").stat().st_size < 1000 < (path / "node.log.1").stat().st_size


def test_path_that_cannot_be_a_store(path):
    path.write_text("")
    with pytest.raises(StorageError, match="is a file, not a directory"):
        dengine.open(path, shared=True)
    path.unlink()
    (path / "socket").mkdir(parents=True)
    with pytest.raises(StorageError, match="cannot be shared"):
        dengine.open(path, shared=True)


@pytest.mark.long
@pytest.mark.parametrize("replacement", ["nothing", "file", "store"])
def test_directory_is_removed_while_in_use(path, replacement):
    with dengine.open(path, shared=True) as store:
        store["k"] = "v"
        with paused(node_pid(path)):
            shutil.rmtree(path)
            if replacement == "file":
                path.touch()
            elif replacement == "store":
                with dengine.open(path) as other:
                    other["k"] = "other"
        eventually("the helper exits", lambda: not helpers(path), WAIT_S)
        for _ in range(2):
            with pytest.raises(StorageError, match="removed or replaced"):
                store.get("k")
    assert path.exists() == (replacement != "nothing")
    if replacement == "store":
        with dengine.open(path) as other:
            assert other["k"] == b"other"


@pytest.mark.long
def test_options_that_disagree(path, caplog):
    with dengine.open(path, shared=True, strategy="MemFirst", machines={"a": Ledger}):
        with dengine.open(path, shared=True) as silent:
            assert silent.machine("a").pay(1) == 1
            assert not caplog.text
        with pytest.raises(ConfigError, match=r"strategy = .MemFirst., not .DiskFirst."):
            dengine.open(path, shared=True, strategy="DiskFirst")
        with pytest.raises(ConfigError, match="machines"):
            dengine.open(path, shared=True, machines={"b": Ledger})
        with dengine.open(path, shared=True, mmap="Never"):
            assert "log.mmap" in caplog.text
        with dengine.open(path, shared=True) as silent:
            kill(node_pid(path))
            assert silent.machine("a").total() == 1  # it restarts the node with the same options


@pytest.mark.long
def test_machines_that_the_helper_cannot_import(path):
    class Local(Ledger):
        pass

    for machine, why in (
        (Ledger(), "not an object"),
        (Local, "in a module"),
        ("no_such_module:Ledger", "no_such_module"),
    ):
        with pytest.raises(ConfigError, match=why):
            dengine.open(path, shared=True, machines={"a": machine})


def test_node_before_the_last_release_is_refused(path, monkeypatch):
    def greet_old_node(*arguments):
        welcome = greet(*arguments)
        node = json.loads(welcome.description) | {"version": "0.9.0"}
        return welcome._replace(description=json.dumps(node).encode())

    greet = attachment.greet
    with dengine.open(path, shared=True), monkeypatch.context() as patch:
        patch.setattr(attachment, "greet", greet_old_node)
        with pytest.raises(ConfigError, match=r"open with dengine 0\.9\.0, which cannot share"):
            dengine.open(path, shared=True)


def test_other_protocol_version(path, monkeypatch):
    with dengine.open(path, shared=True) as store, monkeypatch.context() as patch:
        patch.setattr(attachment, "PROTOCOL", attachment.PROTOCOL + 1)
        with pytest.raises(
            ConfigError, match=r"is open with dengine .* cannot share.*open it with one version"
        ):
            dengine.open(path, shared=True)
        assert store.put("k", "v") == 1


def test_helper_that_cannot_start(path, monkeypatch):
    monkeypatch.setenv("PYTHONHASHSEED", "wrong")
    with pytest.raises(StorageError, match="could not start"):
        dengine.open(path, shared=True)


@pytest.mark.long
def test_cancelled_start(path):
    async def main():
        starting = asyncio.create_task(engine.start())
        await asyncio.sleep(0)
        starting.cancel()
        await asyncio.gather(starting, return_exceptions=True)
        async with engine_on(path) as other:
            assert await other.put("k", "v") == 1

    engine = engine_on(path)
    run(main())
    assert not engine.is_open


@pytest.mark.long
def test_fork_while_the_helper_starts(path, monkeypatch):
    """A child that another thread forks at that moment keeps the helper's channel open."""

    def spawn(*args, **options):
        kept.append(os.dup(options["file_actions"][0][1]))
        return original(*args, **options)

    kept, opened, original = [], [], os.posix_spawn
    monkeypatch.setattr(os, "posix_spawn", spawn)
    thread = threading.Thread(target=lambda: opened.append(dengine.open(path, shared=True)))
    thread.start()
    thread.join(WAIT_S)
    was_opened = bool(opened)
    os.close(*kept)
    thread.join()
    opened[0].close()
    assert was_opened


@pytest.mark.long
def test_stopped_starter_holds_up_nobody(path):
    starter = child(
        """import os, signal, sys, dengine
spawn = os.posix_spawn
os.posix_spawn = lambda *a, **k: (spawn(*a, **k), os.kill(os.getpid(), signal.SIGSTOP))[0]
print(dengine.open(sys.argv[1], shared=True).add("n"))""",
        path,
    )
    try:
        eventually("it stops", lambda: state_of(starter.pid) == "T", WAIT_S)
        with dengine.open(path, shared=True) as store:
            assert store.add("n") == 1
            starter.send_signal(signal.SIGCONT)
            assert finish(starter) == (0, "2\n", "")
    finally:
        starter.kill()


@pytest.mark.long
def test_many_processes_open_at_once(path):
    program = "import sys; from tests.shared.crowd import main; main(sys.argv[1], 30)"
    assert finish(child(program, path)) == (0, "30 of 30 processes wrote to one node\n", "")


@pytest.mark.long
def test_store_of_version_0_2(tmp_path):
    path = unpacked("0.2", tmp_path, "disk-killed") / "disk-killed"
    with dengine.open(shutil.copytree(path, tmp_path / "copy")) as store:
        content = dict(store)
    with dengine.open(path, shared=True) as store:
        assert dict(store) == content
        assert store.add("shared") == 1
        kill(node_pid(path))
        assert dict(store) == {**content, b"shared": b"1"}


# ------------------------------------------------------------------------------- users and disks
@pytest.fixture
def public():
    """A directory that every user can enter."""
    with tempfile.TemporaryDirectory() as name:
        os.chmod(name, 0o755)
        yield Path(name)
        assert helpers(name) == []


@needs_root
def test_store_of_another_user(public):
    def attach():
        os.setuid(NOBODY)
        with pytest.raises(StorageError, match=f"user {NOBODY} may not"):
            dengine.open(public, shared=True)

    with dengine.open(public, shared=True):
        in_fork(attach)
    in_fork(attach)


@needs_root
def test_root_leaves_a_store_to_its_user(public):
    dengine.open(public).close()
    for each in (public, *public.rglob("*")):
        os.chown(each, NOBODY, NOBODY)

    def attach():
        os.setuid(NOBODY)
        with dengine.open(public, shared=True) as own:
            assert own.add("n") == 2

    with dengine.open(public, shared=True) as store:
        store.add("n")
        store.snapshot()
        with dengine.Client(f"unix:{public}/socket") as client:
            assert client.get("n") == b"1"
        assert f"Uid:\t{NOBODY}\t{NOBODY}" in Path(f"/proc/{node_pid(public)}/status").read_text()
        in_fork(attach)
    assert {each.lstat().st_uid for each in public.rglob("*")} == {NOBODY}


@needs_root
def test_root_creates_a_store_for_the_owner_of_the_directory(path):
    """That user cannot enter the parent, and gets its own groups instead of the directory's."""
    path.mkdir()
    os.chown(path, NOBODY, 0)
    account = pwd.getpwuid(NOBODY)
    with dengine.open(path, shared=True) as store:
        store["k"] = "v"
        status = Path(f"/proc/{node_pid(path)}/status").read_text()
        assert {each.lstat().st_uid for each in path.rglob("*")} == {NOBODY}
    groups = sorted(os.getgrouplist(account.pw_name, account.pw_gid))
    assert f"Groups:\t{' '.join(map(str, groups))}" in status
    assert f"Gid:\t{account.pw_gid}\t" in status


@needs_root
def test_root_keeps_a_new_store_that_needs_its_modules(path, tmp_path, monkeypatch):
    """As in a container whose volume belongs to a user of the host."""
    path.mkdir()
    os.chown(path, NOBODY, NOBODY)
    os.chmod(shutil.copy(Path(__file__).with_name("ledger.py"), tmp_path / "private.py"), 0o600)
    monkeypatch.syspath_prepend(tmp_path)
    for total in (1, 2):
        with dengine.open(path, shared=True, machines={"a": "private:Ledger"}) as store:
            assert store.machine("a").pay(1) == total


@needs_root
def test_root_restarts_a_node_as_its_previous_user(public):
    """That user chose its options, which may name modules to import."""
    dengine.open(public).close()
    for each in (public, *public.rglob("*")):
        os.chown(each, NOBODY, NOBODY)
    with dengine.open(public, shared=True) as store:
        os.chown(public / "meta", 0, 0)  # so that the files do not tell whose store it is
        (public / "meta").chmod(0o666)
        kill(node_pid(public))
        assert store.add("n") == 1
        assert f"Uid:\t{NOBODY}\t{NOBODY}" in Path(f"/proc/{node_pid(public)}/status").read_text()


@needs_mounts
def test_read_only_directory(tmp_path):
    output = run_on_volume(
        tmp_path,
        "tmpfs",
        32,
        """import subprocess, sys, dengine
dengine.open(sys.argv[1] + "/old").close()
subprocess.run(["mount", "-o", "remount,ro", sys.argv[1]], check=True)
for name in ("/old", "/new"):
    try:
        dengine.open(sys.argv[1] + name, shared=True)
    except dengine.errors.StorageError as error:
        print(error)""",
    )
    assert output.count("read-only file system") == 2, output


@needs_mounts
def test_read_only_mount_of_an_open_store(tmp_path):
    output = run_on_volume(
        tmp_path,
        "tmpfs",
        32,
        """import os, subprocess, sys, dengine, pytest
from tests.shared.ledger import Ledger
from tests.cli.invoke import dengine as run
path, mount = sys.argv[1] + "/s", sys.argv[1] + "/mount"
os.mkdir(mount)
with dengine.open(path, shared=True, machines={"a": Ledger}) as store:
    store["k"] = "v"
    subprocess.run(["mount", "-o", "bind,ro", path, mount], check=True)
    with dengine.open(mount, shared=True) as reader:
        for write in (lambda: reader.put("k", ""), reader.clear, lambda: reader.add("n"),
                      lambda: reader.machine("a").pay(1)):
            with pytest.raises(dengine.errors.RequestError, match="read-only"):
                write()
        assert run("delete", "k", "--dir", mount).exit_code != 0
        assert run("get", "k", "--dir", mount).exit_code == 0
        print(dict(reader), reader.machine("a").total())
subprocess.run(["umount", mount], check=True)""",
    )
    assert output.strip() == "{b'k': b'v'} 0"


@pytest.mark.long
@needs_mounts
def test_full_disk(tmp_path):
    output = run_on_volume(
        tmp_path,
        "tmpfs",
        32,
        """import json, os, pathlib, sys, dengine
from tests.shared.processes import WAIT_S, kill, node_pid
from tests.support.cluster import eventually
def put(key):
    try:
        return store.put(key, os.urandom(100_000))
    except dengine.errors.NoSpaceError:
        return 0
path = pathlib.Path(sys.argv[1], "s")
ballast = path.with_name("ballast")
ballast.write_bytes(bytes(12 << 20))
with dengine.open(path, shared=True) as store:
    stored = next(i for i in range(1000) if not put(f"{i}"))
    kill(node_pid(path))
    found = len(store)
    deleted = store.delete("0")
    ballast.unlink()
    eventually("writes resume", lambda: put("again"), WAIT_S)
    print(json.dumps([stored, found, deleted, len(store)]))""",
    )
    stored, *others = json.loads(output)
    assert stored > 0
    assert others == [stored, True, stored]

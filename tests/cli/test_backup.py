"""`dengine backup`, `dengine restore` and `dengine snapshot`."""

from __future__ import annotations

import asyncio
import errno
import gzip
import os
import resource
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

import dengine
from dengine._core.base.interfaces import Work
from dengine._node import datadir
from dengine.cli import backup
from dengine.errors import CorruptionError, StorageError
from examples.ledger import Ledger
from tests.cli.invoke import dengine as run
from tests.support.cluster import ROOT, START_S, Cluster
from tests.support.fake_node import Handler, Peer, drop
from tests.support.manual import blocks
from tests.support.requirements import needs_root
from tests.support.volumes import needs_mounts, run_on_volume

JUMP = 10**9
FULL_FOLLOWER = """
import os, subprocess, sys
from pathlib import Path
from tests.cli.invoke import dengine
from tests.support.cluster import Cluster, eventually

volume, root = map(Path, sys.argv[1:])
cluster = Cluster(root / "cluster", settings={"http.request_timeout_ms": 2000})
cluster.nodes[1].data.symlink_to(volume)
urls = [f"127.0.0.1:{node.health}" for node in cluster.nodes.values()]
with cluster:
    dengine("transfer", "--to", 2, "--health", ",".join(urls))
    subprocess.run(["dd", "if=/dev/zero", f"of={volume}/other", "bs=4k"], stderr=subprocess.DEVNULL)
    for n in range(80):
        eventually("a write", lambda: cluster.put(2, f"k{n}", "v" * 500_000).status == 200, 20)
    assert cluster.health(1)["keys"] < 80
    alone = dengine("backup", urls[0], root / "alone")
    assert (alone.exit_code, (root / "alone").exists()) == (3, False), alone.output
    assert "80 keys" in dengine("backup", ",".join(urls), root / "any").stdout
"""


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    with dengine.open(tmp_path / "data") as store:
        for n in range(500):
            store[f"k{n}"] = f"v{n}"
        del store["k0"]
    return tmp_path / "data"


def test_backup_and_restore_round_trip(directory: Path, tmp_path: Path) -> None:
    assert "499 keys, revision 501" in run("backup", directory, tmp_path / "file").output
    done = run("restore", tmp_path / "file", tmp_path / "new")
    assert done.exit_code == 0, done.output
    first = int(done.output.split("revision ")[1].split(",")[0])
    assert first >= JUMP + 501
    for revision in (first, first + 1):  # also after a restart
        with dengine.open(tmp_path / "new") as store:
            assert store.revision == revision
            assert len(store) == 499
            assert store["k499"] == b"v499"
            store["k1"] = "more"
    with dengine.open(directory) as store:
        assert (store.revision, store["k1"]) == (501, b"v1")


def test_restore_with_another_node_id(directory: Path, tmp_path: Path) -> None:
    async def main() -> None:
        (tmp_path / "n4.toml").write_text(
            f'[cluster]\nnode_id = 4\ndb_root_dir = "{tmp_path}/new"\n'
            'initial_cluster = [{id = 4, address = "a:9081"}]\n'
        )
        async with dengine.Engine.open(tmp_path / "n4.toml") as engine:
            await engine.put("k", await engine.get("k499"))
            assert engine.leader == 4
            with pytest.raises(dengine.errors.RequestError, match="already the address of node 4"):
                await engine.change_members("add", 1, "a:9081")

    assert run("backup", directory, tmp_path / "file").exit_code == 0
    assert "node 4 of" in run("restore", tmp_path / "file", tmp_path / "new", "--node-id", 4).output
    asyncio.run(main())


@pytest.mark.long
def test_open_store_can_be_snapshotted_but_not_backed_up_by_path(
    directory: Path, tmp_path: Path
) -> None:
    with dengine.open(directory) as store:
        first = store.snapshot()
        assert store.snapshot() == first
        store["k1"] = "more"
        assert store.snapshot() != first
        assert run("restore", store.snapshot(), tmp_path / "new").exit_code == 0
        refused = run("backup", directory, tmp_path / "file")
        assert refused.exit_code == 1
        assert "use the node's health port" in refused.output
    with dengine.open(tmp_path / "new") as store:
        assert store["k1"] == b"more"


@pytest.mark.long
def test_backup_of_a_running_cluster(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        leader = cluster.wait_leader()
        for n in range(200):
            assert cluster.put(leader, f"k{n}", f"v{n}" * 50).status == 200
        health = f"127.0.0.1:{cluster.nodes[leader].health}"
        result = run("snapshot", "--health", health)
        assert result.exit_code == 0, result.output
        done = run("backup", health, tmp_path / "file")
        assert done.exit_code == 0, done.output
        assert cluster.put(leader, "k0", "later").status == 200
    assert run("restore", tmp_path / "file", tmp_path / "new").exit_code == 0
    with dengine.open(tmp_path / "new") as store:
        assert len(store) == 200
        assert store["k0"] == b"v0" * 50


@pytest.mark.long
def test_backup_avoids_unusable_nodes_and_is_stale_only_on_request(tmp_path: Path) -> None:
    def back_up(source: object, *options: str) -> str:
        (tmp_path / "file").unlink(missing_ok=True)
        done = run("backup", source, tmp_path / "file", *options)
        assert done.exit_code == 0, done.output
        return done.output

    with Cluster(tmp_path, settings={"http.request_timeout_ms": 2000}) as cluster:
        one, two, three = (f"127.0.0.1:{node.health}" for node in cluster.nodes.values())
        assert cluster.put(1, "old", "v").status == 200
        output = back_up(one)
        assert ("1 keys" in output, "warning" in output) == (True, False)
        cluster.terminate(1)
        cluster.wait_leader()
        assert cluster.put(2, "new", "v").status == 200
        output = back_up(f"{one},{two},{three}")
        assert f"skipping http://{one}" in output
        assert ("2 keys" in output, "stale" in output) == (True, False)
        cluster.terminate(3)
        for source in (f"{one},{two},{three}", cluster.nodes[2].data):  # without a quorum
            for target in (tmp_path / "refused", "-"):
                refused = run("backup", source, target, status=3)
                assert (refused.stdout, "--allow-stale" in refused.stderr) == ("", True)
            assert not [*tmp_path.glob("refused*"), *tmp_path.glob("*.new")]
            output = back_up(source, "--allow-stale")
            assert ("2 keys" in output, "may be stale" in output) == (True, True)
    assert run("backup", f"{one},{two}", tmp_path / "none").exit_code == 3


@needs_mounts
@pytest.mark.long
def test_follower_that_is_behind_is_not_trusted_with_a_backup(tmp_path: Path) -> None:
    run_on_volume(tmp_path, "tmpfs", 32, FULL_FOLLOWER, str(tmp_path))


@pytest.mark.long
def test_invalid_sources_and_targets_are_refused(directory: Path, tmp_path: Path) -> None:
    assert run("backup", directory, tmp_path / "file").exit_code == 0
    data = bytearray((tmp_path / "file").read_bytes())
    data[5000] ^= 1
    (tmp_path / "bad").write_bytes(data)
    refused = run("restore", tmp_path / "bad", tmp_path / "new")
    assert refused.exit_code == 1
    assert "checksum" in refused.output
    assert not (tmp_path / "new" / "meta").exists()
    assert run("restore", tmp_path / "file", tmp_path / "new").exit_code == 0
    for message, *words in (
        ("exists; choose another", "backup", directory, tmp_path / "file"),
        ("does not exist", "backup", tmp_path / "no", "x"),
        ("is not a data directory", "backup", tmp_path, tmp_path / "y"),
        ("does not exist", "restore", tmp_path / "no", tmp_path / "z"),
        ("is not empty", "restore", tmp_path / "file", directory),
        ("no response from", "snapshot", "--health", ":1"),
    ):
        refused = run(*words)
        assert refused.exit_code in (1, 3), words
        assert message in refused.output, words
    assert not (tmp_path / "y").exists()


def run_process(*words: object, **streams: Any) -> subprocess.CompletedProcess[bytes]:
    return subprocess.run(
        [sys.executable, "-m", "dengine", *map(str, words)],
        cwd=ROOT,
        timeout=60,
        **{"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, **streams},
    )


@pytest.mark.long
def test_backup_and_restore_through_a_pipe(directory: Path, tmp_path: Path) -> None:
    """`-` means stdout for backup and stdin for restore, not a file name."""
    saved = run_process("backup", directory, "-")
    assert (saved.returncode, b" bytes" in saved.stderr) == (0, True)
    restored = run_process("restore", "-", tmp_path / "new", input=saved.stdout)
    assert (restored.returncode, b"499 keys" in restored.stdout) == (0, True), restored.stderr
    with dengine.open(tmp_path / "new") as store:
        assert store["k499"] == b"v499"
    cut = run_process("restore", "-", tmp_path / "cut", input=saved.stdout[:-100])
    assert cut.returncode == 1
    with open("/dev/full", "wb") as full:
        lost = run_process("backup", directory, "-", stdout=full)
    assert (lost.returncode, b"is incomplete" in lost.stderr) == (1, True)
    assert sorted(p.name for p in tmp_path.iterdir() if p.name != "cut") == ["data", "new"]


@pytest.mark.long
def test_store_opens_while_its_backup_is_being_copied(directory: Path) -> None:
    with dengine.open(directory) as store:  # so that most of it is read after its removal
        store["k1"] = os.urandom(12 << 20)
    chunks = backup.chunks_of(str(directory), 60, allow_stale=False)
    first = next(chunks)
    with dengine.open(directory, lock_timeout=0) as store:
        for _ in range(3):  # removes the snapshot that is being copied
            store["k"] = "v"
            store.snapshot()
    (directory.parent / "saved").write_bytes(first + b"".join(chunks))
    assert "499 keys" in run("restore", directory.parent / "saved", directory.parent / "new").output


def serve_snapshot(peer: Peer, snapshot: bytes, size: int, index: int = 2) -> str:
    """Make `peer` serve `snapshot` with a Content-Length of `size`, and return its URL."""

    def respond(handler: Handler) -> bool:
        if handler.command == "POST":
            info = b'{"node_id": 1, "snapshot": %d, "revision": 3, "up_to_date": true}' % index
            handler.answer(200, info)
            return True
        handler.send_response(200)
        handler.send_header("Content-Length", str(size))
        handler.end_headers()
        handler.wfile.write(snapshot)
        return drop(handler)

    peer.fail = respond
    return peer.url


@pytest.mark.long
def test_backup_of_a_node_to_stdout_detects_truncation(peer: Peer) -> None:
    saved = run_process("backup", serve_snapshot(peer, b"all of it", 9), "-")
    assert (saved.returncode, saved.stdout) == (0, b"all of it")
    cut = run_process("backup", serve_snapshot(peer, b"all of it", 10), "-")
    assert cut.returncode == 3
    assert b"1 of 10 bytes missing; the backup failed" in cut.stderr


@pytest.mark.long
def test_older_snapshot_from_behind_a_load_balancer_is_refused(
    peer: Peer, directory: Path, tmp_path: Path
) -> None:
    with dengine.open(directory) as store:
        file = Path(store.snapshot())
    data, index = file.read_bytes(), int(file.stem, 16)
    url = serve_snapshot(peer, data, len(data), index + 1)
    for target in (tmp_path / "file", "-"):
        refused = run("backup", url, target, status=3)
        assert (refused.stdout, "several nodes" in refused.stderr) == ("", True)
    run("backup", serve_snapshot(peer, data, len(data), index), tmp_path / "file", status=0)


@pytest.mark.parametrize("unbuffered", ["", "1"])
@pytest.mark.long
def test_backup_to_stdout_fails_if_its_end_does_not_fit(
    peer: Peer, tmp_path: Path, unbuffered: str
) -> None:
    with open(tmp_path / "file", "wb") as file:
        file.seek((1 << 24) - 5)
        cut = run_process(
            "backup",
            serve_snapshot(peer, b"all of it", 9),
            "-",
            stdout=file,
            env=os.environ | {"PYTHONUNBUFFERED": unbuffered},
            preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 24, 1 << 24)),
        )
    assert (cut.returncode, b"is incomplete" in cut.stderr) == (1, True), cut.stderr


@pytest.mark.long
def test_mistyped_paths_are_explained(directory: Path, tmp_path: Path) -> None:
    """A bare name is treated as a missing directory, not as a host name."""
    (tmp_path / "a file").touch()
    for source, message in (
        (tmp_path / "dtaa", "does not exist"),
        ("localhost", "does not exist"),
        (tmp_path / "a file", "is a file"),
        (tmp_path, "specify one of"),
    ):
        refused = run("backup", source, tmp_path / "b")
        assert (refused.exit_code, message in refused.output) == (1, True), refused.output
        assert not (tmp_path / "b").exists()
    assert "is a directory; specify a new file" in run("backup", directory, tmp_path).output
    assert "does not exist" in run("restore", tmp_path / "b", tmp_path / "new").output
    refused = run("backup", directory, tmp_path / "no" / "b")
    assert f"no such directory: {tmp_path / 'no'}" in refused.output
    assert "is not a dengine backup" in run("restore", directory / "meta", tmp_path / "new").output
    for command in (("recover",), ("rejoin", "--config-path", "a", "--health", "b")):
        refused = run(*command, tmp_path / "dtaa")
        assert (refused.exit_code, "does not exist" in refused.output) == (2, True)
    assert not (tmp_path / "b").exists()


@pytest.mark.long
def test_backup_keeps_a_target_created_meanwhile_and_cleans_up_on_sigterm(
    directory: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def write_and_save(source: str, new: str, allow_stale: bool) -> None:
        (tmp_path / "file").write_text("precious")
        from_directory(source, new, allow_stale)

    from_directory = backup.from_directory
    monkeypatch.setattr(backup, "from_directory", write_and_save)
    assert "was created during the backup" in run("backup", directory, tmp_path / "file").output
    assert (tmp_path / "file").read_text() == "precious"
    monkeypatch.setattr(backup, "from_directory", lambda *_: os.kill(os.getpid(), signal.SIGTERM))
    assert run("backup", directory, tmp_path / "other").exit_code == 128 + signal.SIGTERM
    assert sorted(p.name for p in tmp_path.iterdir()) == ["data", "file"]


@pytest.mark.long
def test_backup_and_restore_work_without_hard_links(
    directory: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        raise PermissionError(errno.EPERM, os.strerror(errno.EPERM))

    monkeypatch.setattr(os, "link", refuse)
    assert run("backup", directory, tmp_path / "file").exit_code == 0
    assert run("restore", tmp_path / "file", tmp_path / "new").exit_code == 0


@pytest.mark.long
def test_restore_follows_symlinks(directory: Path, tmp_path: Path) -> None:
    """The backup may be a symlink, and a symlinked `log` makes the target non-empty."""
    assert run("backup", directory, tmp_path / "file").exit_code == 0
    (tmp_path / "latest").symlink_to("file")
    assert run("restore", tmp_path / "latest", tmp_path / "new").exit_code == 0
    (tmp_path / "linked").mkdir()
    (tmp_path / "linked" / "log").symlink_to(directory / "log")
    assert "is not empty" in run("restore", tmp_path / "file", tmp_path / "linked").output


@pytest.mark.long
def test_restore_and_recover_set_the_minimum_election_timeout(
    directory: Path, tmp_path: Path
) -> None:
    assert run("backup", directory, tmp_path / "file").exit_code == 0
    restored = run(
        "restore", tmp_path / "file", tmp_path / "new", "--election-timeout-min-ms", "2000"
    )
    assert restored.exit_code == 0, restored.output
    assert (
        run(
            "recover", directory, tmp_path / "second", "--yes", "--election-timeout-min-ms", "2000"
        ).exit_code
        == 0
    )
    for name in ("new", "second"):
        (tmp_path / "node.toml").write_text(f"""
            [cluster]
            node_id = 1
            initial_cluster = [{{ id = 1, address = "127.0.0.1:9081" }}]
            db_root_dir = "{tmp_path / name}"
            [raft.election]
            election_timeout_min_ms = 2000
            election_timeout_max_ms = 4000
            """)
        assert asyncio.run(value(tmp_path / "node.toml", "k1")) == b"v1"


async def value(config: Path, key: str) -> bytes | None:
    async with dengine.Engine.open(config) as engine:
        return await engine.get(key)


def test_restored_directory_without_its_snapshot_is_refused(
    directory: Path, tmp_path: Path
) -> None:
    assert run("backup", directory, tmp_path / "file").exit_code == 0
    assert run("restore", tmp_path / "file", tmp_path / "new").exit_code == 0
    for file in (tmp_path / "new" / "snapshot").iterdir():
        file.unlink()
    with pytest.raises(CorruptionError, match="nothing was changed"):
        dengine.open(tmp_path / "new")


def test_snapshot_needs_less_free_space_than_the_directory_uses(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the log would never be compacted again and would fill the disk."""
    with dengine.open(directory) as store:
        free = store._directory._total_bytes() // 2
        monkeypatch.setattr(datadir, "free_bytes", lambda _: free)
        store["k1"] = "more"
        assert store.snapshot()


def test_snapshot_leaves_free_space_for_the_log(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Writes continue, and a snapshot that was already received is still loaded."""

    class Received(Work):
        def step(self) -> bool:
            stepped.append(self)
            return False

        def close(self) -> None: ...

    stepped: list[Received] = []
    with dengine.open(directory) as store:
        monkeypatch.setattr(datadir, "free_bytes", lambda _: 0)
        store["k1"] = "more"
        with pytest.raises(StorageError, match="free disk space"):
            store.snapshot()
        store["k2"] = "more"
        store._directory._run_work(store._driver, Received())
        assert len(stepped) == 1
        monkeypatch.undo()
        assert store.snapshot()


@pytest.mark.long
def test_backup_and_restore_keep_state_machines(tmp_path: Path) -> None:
    """The CLI lacks the machine's class. The state is partly saved and partly still commands."""
    names = [str(n) * 900_000 for n in range(7)]
    with dengine.open(tmp_path / "data", machines={"ledger": Ledger()}) as store:
        for name in (*names, "ann", "ann"):
            store.machine("ledger").pay_in(name, 2)
    for words in (("upgrade", "data"), ("backup", "data", "file"), ("restore", "file", "new")):
        done = run(words[0], *(tmp_path / name for name in words[1:]))
        assert done.exit_code == 0, done.output
    for where in ("data", "new"):
        with dengine.open(tmp_path / where, machines={"ledger": Ledger()}) as store:
            assert [*map(store.machine("ledger").balance, (*names, "ann"))] == [2] * 7 + [4]


@pytest.mark.parametrize(
    ("keys", "amount", "contents"),
    [
        ("", 0, "0 keys"),
        ("", 1, "state machine data"),
        ("ab", 1, "2 keys and state machine data"),
    ],
)
def test_summary_names_state_machines(
    tmp_path: Path, keys: str, amount: int, contents: str
) -> None:
    with dengine.open(
        tmp_path / "data", machines={"ledger": Ledger()} if amount else None
    ) as store:
        store.update(dict.fromkeys(keys, ""))
        if amount:
            store.machine("ledger").pay_in("ann", amount)
    for command, source, target in (("backup", "data", "file"), ("restore", "file", "new")):
        done = run(command, tmp_path / source, tmp_path / target, status=0)
        assert f"{target}: {contents}, revision" in done.stdout


def test_refused_commands_leave_no_files_behind(
    directory: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert run("backup", directory, tmp_path / "file").exit_code == 0
    (tmp_path / "cut").write_bytes((tmp_path / "file").read_bytes()[:-9])
    (here := tmp_path / "here").mkdir()
    monkeypatch.chdir(here)
    for words in (
        ("restore", "../file", ""),
        ("restore", "../file", " "),
        ("restore", "-", "a"),
        ("restore", "../cut", "a/b"),
        ("restore", "../cut", "."),
        ("repair", ""),
        ("recover", directory, "", "--yes"),
        ("recover", directory, "a"),
        ("upgrade", ""),
        ("backup", directory, ""),
        ("backup", "", "a"),
        ("backup", ".", "a"),
    ):
        assert run(*words).exit_code != 0, words
        assert not [*here.iterdir()], words
    assert sorted(path.name for path in tmp_path.iterdir()) == ["cut", "data", "file", "here"]


def test_restore_from_stdin_writes_only_inside_the_target(directory: Path, tmp_path: Path) -> None:
    assert run("backup", directory, tmp_path / "file").exit_code == 0
    (volume := tmp_path / "root" / "volume").mkdir(parents=True)
    (volume / backup.COPY).write_text("left by a killed restore")
    assert "is not empty" in run("restore", "-", volume).output  # that also leaves its lock
    (volume / "lock").touch()
    os.utime(volume.parent, (0, 0))
    done = run("restore", "-", volume, input=(tmp_path / "file").read_bytes())
    assert (done.exit_code, volume.parent.stat().st_mtime) == (0, 0), done.output
    assert not (volume / backup.COPY).exists()


@needs_root
def test_files_written_by_root_get_the_owner_of_the_directory(
    directory: Path, tmp_path: Path
) -> None:
    def owners(top: Path) -> set[tuple[int, int]]:
        return {(path.lstat().st_uid, path.lstat().st_gid) for path in (top, *top.rglob("*"))}

    (directory / "lock").unlink()
    (state := tmp_path / "state").mkdir()
    for path in (state, directory, *directory.rglob("*")):
        os.chown(path, 10001, 10002)
    for words in (
        ("recover", directory),
        ("upgrade", directory),
        ("backup", directory, tmp_path / "file"),
        ("restore", tmp_path / "file", state / "db" / "n1"),
        ("recover", directory, tmp_path / "recovered", "--yes"),
    ):
        assert run(*words).exit_code == 0, words
        assert owners(directory) == {(10001, 10002)}, words
    (directory / "meta").unlink()
    assert run("repair", directory, "--yes").exit_code == 0
    assert owners(directory) | owners(state) | owners(tmp_path / "recovered") == {(10001, 10002)}
    (directory / "meta.hard").hardlink_to(tmp_path / "file")
    (directory / "meta.soft").symlink_to(tmp_path / "file")
    assert run("upgrade", directory).exit_code == 0
    assert (tmp_path / "file").stat().st_uid == 0


@needs_root
def test_node_run_by_root_leaves_its_files_to_the_owner(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, n=1, settings={"access.required": True})
    data = cluster.nodes[1].data
    dengine.open(data).close()
    for path in (data, *data.rglob("*")):
        os.chown(path, 10001, 10002)
    with dengine.open(data, count_downtime=True) as store:
        store["k"] = "v"
        store.snapshot()
    assert {path.lstat().st_uid for path in data.rglob("*")} == {10001}
    with cluster:
        with dengine.open(data, shared=True) as store:
            store["k"] = "w"
        assert run("backup", data, tmp_path / "file").exit_code == 0
    assert {path.lstat().st_uid for path in data.rglob("*")} == {10001}
    assert "chown -R 10001:10002" in cluster.nodes[1].log.read_text()


@pytest.mark.long
def test_restored_node_does_not_serve_next_to_its_old_cluster(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        node = cluster.nodes[1]
        assert cluster.put(1, "k", "old").status == 200
        run("backup", f"127.0.0.1:{node.health}", tmp_path / "f", status=0)
        cluster.kill(1, 2)
        node.data.rename(tmp_path / "lost")
        run("restore", tmp_path / "f", node.data, status=0)
        node.config.write_text(
            node.config.read_text().replace("cluster = { ", "cluster = { join = true, ", 1)
        )
        node.process = cluster.spawn(1)
        assert node.process.wait(START_S) == 1
        assert "is running in another cluster" in node.log.read_text()
        cluster.kill(3)
        node.process = cluster.spawn(1)
        assert node.process.wait(START_S) == 1
        assert "was running in another cluster" in node.log.read_text()
        node.data.rename(tmp_path / "refused")
        run("restore", tmp_path / "f", node.data, status=0)
        cluster.start(1)
        assert cluster.get(1, "k").json == {"value": "old"}


@pytest.mark.long
def test_only_one_of_two_recovered_nodes_serves(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        for n in (1, 2):
            assert cluster.put(n, "k", "v").status == 200
        cluster.kill(1, 2, 3)
        for n in (1, 2):
            node = cluster.nodes[n]
            run("recover", node.data.rename(tmp_path / f"old{n}"), node.data, "--yes", status=0)
            node.config.write_text(
                node.config.read_text().replace("cluster = { ", "cluster = { join = true, ", 1)
            )
        cluster.start(1)
        node.process = cluster.spawn(2)
        assert node.process.wait(START_S) == 1
        assert "is running in another cluster" in node.log.read_text()
        node.data.rename(tmp_path / "unused")
        node.process = cluster.spawn(2)
        health = f"127.0.0.1:{cluster.nodes[1].health}"
        run("member", "add", 2, f"127.0.0.1:{node.raft}", "--promote", "--health", health, status=0)


@pytest.mark.long
def test_deleted_prefix_is_recovered_as_the_manual_says(tmp_path, monkeypatch):
    [block] = [each for each in blocks(ROOT / "docs/undo.md") if "./scratch" in each.code]
    monkeypatch.chdir(tmp_path)
    cluster = Cluster(tmp_path, 1)
    with cluster, dengine.Client(url := f"127.0.0.1:{cluster.nodes[1].http}") as db:
        db.update({"flags/1": "tea", "flags/2": "milk", "stock/1": "old"})
        run("backup", f"127.0.0.1:{cluster.nodes[1].health}", "dengine.backup", status=0)
        db.delete_range(prefix="flags/")
        db.update({"flags/3": "new", "stock/1": "new"})
        script = f'set -e; dengine() {{ "{sys.executable}" -m dengine "$@"; }}\n{block.code}'
        environment = os.environ | {"DENGINE_ENDPOINT": url, "PYTHONPATH": str(ROOT)}
        subprocess.run(["sh", "-c", script], env=environment, check=True)
        assert [value for _, value in db.items()] == [b"tea", b"milk", b"new", b"new"]


@pytest.mark.parametrize("value_bytes", [1, 10_000], ids=["shorter than a header", "longer"])
def test_compressed_backup_must_be_unpacked(tmp_path: Path, value_bytes: int) -> None:
    with dengine.open(tmp_path / "old") as store:
        store["k"] = os.urandom(value_bytes)
        (tmp_path / "b.gz").write_bytes(gzip.compress(Path(store.snapshot()).read_bytes()))
    refused = run("restore", tmp_path / "b.gz", tmp_path / "new")
    assert refused.exit_code == 1
    assert "if it is compressed, unpack it first" in refused.output

"""Commands that work on a data directory with --dir."""

import json
import os
import pty
import shutil
import signal
import subprocess
import sys
import tempfile

import pytest

import dengine as library
from dengine import config
from dengine._core.node import control
from dengine._node.datadir import random_id, setup_of
from dengine._security.tokens import new_token
from dengine.cli.directory import writable
from dengine.cli.fsck.scan import lock_holder
from tests.cli.invoke import dengine
from tests.support.cluster import Cluster
from tests.support.processes import in_fork

NOBODY = 65534


@pytest.fixture
def closed(tmp_path):
    path = tmp_path / ("a, long name " * 10).strip()
    with library.open(path) as store:
        store.update(a="1", b="2")
    return path


@pytest.fixture(params=["closed", "shared", "served"])
def directory(request, closed, tmp_path, monkeypatch):
    monkeypatch.setattr(os, "environ", dict(os.environ))  # the command exports the token's file
    if request.param == "closed":
        yield closed
    elif request.param == "shared":
        with library.open(closed, shared=True):
            yield closed
    else:
        with Cluster(tmp_path, 1, settings={"access.required": True}) as cluster:
            with library.open(cluster.nodes[1].data, shared=True) as store:
                store.update(a="1", b="2")
            yield cluster.nodes[1].data
    assert not lock_holder(str(closed))


@pytest.mark.long
def test_commands_on_a_directory(directory, tmp_path):
    assert dengine("put", "c", "3", "--dir", directory).stdout == "2\n"
    assert dengine("get", "c", "--dir", directory).stdout == "3"
    assert dengine("delete", "b", "--dir", directory).exit_code == 0
    assert dengine("list", "--dir", directory).stdout == "a\t1\nc\t3\n"
    assert dengine("watch", "--since", 1, "--limit", 2, "--dir", directory).stdout == (
        "2\tput\tc\t3\n3\tdelete\tb\n"
    )
    [node] = json.loads(dengine("status", "--json", "--dir", directory).stdout)
    assert (node["health"], node["keys"], node["revision"]) == ("ready", 2, 3)
    assert "leader" in dengine("status", "--dir", directory).stdout
    assert "2 keys, revision 3" in dengine("backup", "--dir", directory, tmp_path / "f").stdout
    assert dengine("restore", tmp_path / "f", tmp_path / "new").exit_code == 0
    with library.open(tmp_path / "new") as store:
        assert dict(store) == {b"a": b"1", b"c": b"3"}


@pytest.mark.long
def test_get_escapes_control_characters_only_on_a_terminal(closed):
    value = b"\x1b[2J\r\xc2\x9b\xff\n\t\xc3\xa9"
    with library.open(closed) as store:
        store["odd"] = value
    assert dengine("get", "odd", "--dir", closed).stdout_bytes == value
    ours, terminal = pty.openpty()
    with open(ours, "rb") as screen, open(terminal, "wb") as output:
        command = [sys.executable, "-m", "dengine", "get", "odd", "--dir", closed]
        subprocess.run(command, stdout=output, check=True)
        assert screen.readline() == rb"\x1b[2J\r\x9b\xff" + b"\r\n"
        assert screen.readline() == "\té\r\n".encode()


@pytest.mark.long
def test_put_takes_the_largest_value_of_a_store(directory):
    value = os.urandom(16 << 20)
    command = [sys.executable, "-m", "dengine", "put", "large", "-", "--dir", directory]
    subprocess.run(command, input=value, check=True)
    assert dengine("get", "large", "--dir", directory).stdout_bytes == value


@pytest.mark.long
@pytest.mark.parametrize("directory", ["served"], indirect=True)
def test_put_uses_a_given_token(directory, tmp_path):
    token = new_token("revoked")
    (tmp_path / "token").write_text(token)
    put = "put", "a", "new", "--dir", directory
    assert "wrong secret" in dengine(*put, env={"DENGINE_ACCESS_TOKEN": token}, status=1).stderr
    assert "wrong secret" in dengine(*put, "--token-file", tmp_path / "token", status=1).stderr
    dengine(*put, "--token-file", directory / "admin.token", status=0)


@pytest.mark.long
@pytest.mark.parametrize("directory", ["closed", "shared"], indirect=True)
def test_a_store_without_tokens_ignores_that_of_the_shell(directory, tmp_path):
    (tmp_path / "token").write_text(token := new_token("ops"))
    for env in {"DENGINE_ACCESS_TOKEN": token}, {"DENGINE_TOKEN_FILE": str(tmp_path / "token")}:
        dengine("put", "a", "new", "--dir", directory, env=env, status=0)
        assert dengine("get", "a", "--dir", directory, env=env, status=0).stdout.strip() == "new"


@pytest.mark.long
def test_run_passes_the_token_of_the_shell_to_its_command(closed):
    command = "run", "--lead", "job", "--dir", closed, "--", "printenv", "DENGINE_ACCESS_TOKEN"
    env = os.environ | {"DENGINE_ACCESS_TOKEN": (token := new_token("ops"))}
    done = subprocess.run(
        [sys.executable, "-m", "dengine", *command], env=env, capture_output=True, text=True
    )
    assert (done.returncode, done.stdout) == (0, f"{token}\n"), done.stderr


@pytest.mark.long
def test_options_of_put(closed):
    put = "put", "a", "new", "--dir", closed
    with library.connect(closed) as store, store.lease() as lease:
        assert "already exists" in dengine(*put, "--if-none-match", status=1).stderr
        for number in -1, 99, 1 << 70:
            dengine(*put, "--if-match", number, status=1)
            dengine(*put, "--lease", number, status=1)
        dengine(*put, "--if-match", 1, "--ttl", 600, status=0)
        assert store.item("a").remaining > 500
        dengine(*put, "--lease", lease.id, status=0)
        assert store.item("a").lease == lease.id


@pytest.mark.long
def test_watch_restarts_a_killed_helper(closed):
    command = [
        sys.executable,
        "-m",
        "dengine",
        "watch",
        "--since",
        "0",
        "--limit",
        "2",
        "--dir",
        closed,
    ]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as watch:
        assert watch.stdout.readline() == b"1\tput\ta\t1\n"
        os.kill(lock_holder(str(closed)), signal.SIGKILL)
        with library.open(closed, shared=True) as store:
            store["c"] = "3"
            assert watch.stdout.read() == b"1\tput\tb\t2\n2\tput\tc\t3\n"
            assert watch.wait(60) == 0


def test_only_put_and_import_create_a_store(tmp_path):
    for path, problem in (tmp_path / "typo", "no such directory"), (tmp_path, "not a data dir"):
        done = dengine("delete", "k", "--dir", path)
        assert (done.exit_code, problem in done.stderr) == (1, True)
    assert not [*tmp_path.iterdir()]
    dengine("put", "k", "v", "--dir", tmp_path / "new", status=0)
    assert dengine("get", "k", "--dir", tmp_path / "new").stdout == "v"
    assert "not a data dir" in dengine("put", "k", "v", "--dir", tmp_path, status=1).stderr


def test_unshared_store_is_refused_with_advice(closed):
    with library.open(closed):
        done = dengine("get", "a", "--dir", closed)
    assert (done.exit_code, "shared=True" in done.stderr) == (1, True)


@pytest.mark.parametrize(
    "words",
    [
        ("get", "a", "--endpoint", "127.0.0.1:1"),
        ("status", "--health", "127.0.0.1:1"),
        ("backup", "source", "file"),
    ],
)
def test_directory_excludes_an_address(closed, words):
    done = dengine(*words, "--dir", closed)
    assert (done.exit_code, "--dir cannot be combined" in done.stderr) == (2, True)


@pytest.mark.long
def test_member_without_data_does_not_become_a_cluster_of_its_own(tmp_path):
    with Cluster(tmp_path, 3) as cluster:
        assert cluster.put(1, "k", "v").status == 200
        empty = cluster.nodes[1].data
        cluster.terminate(1)
        shutil.rmtree(empty)
        cluster.start(1)
        cluster.terminate(1)
        for command in (["get", "k"], ["backup", tmp_path / "f"]):
            assert "has not joined" in dengine(*command, "--dir", empty, status=1).stderr
        with pytest.raises(library.errors.FormatError, match="has not joined"):
            library.open(empty)
        cluster.start(1)
        assert cluster.health(1)["last"] == 0
        health = ",".join(f"127.0.0.1:{node.health}" for node in cluster.nodes.values())
        dengine("member", "replace", 1, "--health", health, status=0)
        cluster.wait_caught_up(1)
        assert cluster.get(1, "k", "eventual").json == {"value": "v"}


@pytest.mark.parametrize("old_member", [False, True])
def test_empty_log_opens_only_if_it_is_known_to_be_a_store(tmp_path, old_member):
    setup = setup_of(config.single(str(tmp_path)))
    if old_member:  # up to 0.3, nothing in `meta` told it from a store
        setup.incarnation = random_id()
    with writable(str(tmp_path)) as directory:
        control.close(directory.open_driver(setup))
    shutil.rmtree(tmp_path / "log")
    done = dengine("put", "k", "v", "--dir", tmp_path, status=int(old_member))
    assert ("has not joined" in done.stderr) == old_member


@pytest.mark.parametrize(
    ("command", "status"),
    [
        ("get k --token-file {}/n1/admin.token", 2),
        ("status --ca {}/ca.crt", 2),
        ("import {}/keys", 2),
        ("recover {}/n1", 2),
        ("rejoin {}/n1 --config-path a --health b", 2),
        ("get k --dir {}/n1", 1),
        ("backup {}/n1 -", 1),
        ("restore {0}/backup {0}.new", 1),
        ("check {}/n1", 3),
        ("log dump {}/n1", 3),
    ],
)
def test_path_in_a_private_directory_is_not_reported_as_missing(command, status):
    def run():
        if os.geteuid() == 0:
            os.setuid(NOBODY)
        assert "permission denied" in dengine(*words, status=status).stderr

    with tempfile.TemporaryDirectory() as private:
        words = command.format(private).split()
        # This also imports the modules, which the other user may be unable to read.
        assert "permission denied" not in dengine(*words).stderr
        os.chmod(private, 0)
        in_fork(run)

"""The commands that read the past: their output, their permission, and what they refuse."""

from datetime import datetime

import pytest

import dengine
from dengine._security.ca import CertSpec, write_certificates
from dengine._system import cgroups
from dengine.errors import ConfigError, CorruptionError
from examples.ledger import Ledger
from tests.cli.invoke import dengine as cli
from tests.past.harness import changes, endpoints_of, exported, health_of
from tests.security.harness import create_token
from tests.support.cluster import Cluster, request
from tests.support.data_directory import overwrite, segments


@pytest.fixture
def path(tmp_path):
    with dengine.open(tmp_path / "db") as db:
        db["a"] = "one"
        db.update({"a": "two\tlines\n", "ab": b"\xff"})
        del db["a"]
    return tmp_path / "db"


def test_history_as_text_and_as_json(path):
    result = cli("history", "--since", 0, "--dir", path, status=0)
    assert "changes after revision 0" in result.stderr
    lines = [line.split("\t") for line in result.stdout.splitlines()]
    assert all(datetime.fromisoformat(line.pop(1)).tzinfo for line in lines)
    assert lines == [
        ["1", "create", "a", "", "one"],
        ["2", "update", "a", "one", r"b'two\tlines\n'"],
        ["2", "create", "ab", "", r"b'\xff'"],
        ["3", "delete", "a", r"b'two\tlines\n'", ""],
    ]
    assert changes("--key", "a", "--since", 1, "--dir", path) == [
        (2, b"a", b"one", b"two\tlines\n"),
        (3, b"a", b"two\tlines\n", None),
    ]


def test_reads_at_a_point_change_nothing(path, tmp_path):
    files = {each: each.read_bytes() for each in path.rglob("*") if each.is_file()}
    found = cli("get", "a", "--at", 1, "--dir", path, status=0)
    assert found.stdout.strip() == "one"
    assert "reading revision 1 (" in found.stderr
    cli("get", "a", "--at", 3, "--dir", path, status=1)
    assert cli("list", "--keys", "--at", 2, "--dir", path).stdout.split() == ["a", "ab"]
    assert "the newest is 3" in cli("get", "a", "--at", 4, "--dir", path).stderr
    cli("backup", "--dir", path, tmp_path / "b", "--at", 1, status=0)
    assert files == {each: each.read_bytes() for each in path.rglob("*") if each.is_file()}
    cli("restore", tmp_path / "b", tmp_path / "restored", status=0)
    assert exported("--dir", tmp_path / "restored") == {b"a": b"one"}


def test_a_backup_has_no_command_from_after_its_point(tmp_path):
    with dengine.open(tmp_path / "db", machines={"ledger": Ledger()}) as db:
        ledger = db.machine("ledger", Ledger)
        ledger.pay_in("cash", 1)
        good = db.put("key", "value")
        ledger.pay_in("cash", 1000)
        db.snapshot()
    backup = "backup", tmp_path / "db", tmp_path / "backup"
    refused = cli(*backup, "--at", "0s ago", status=1)
    assert f"use --at {good} for their state" in refused.stderr
    cli(*backup, "--at", good, status=0)
    cli("restore", tmp_path / "backup", tmp_path / "restored", status=0)
    with dengine.open(tmp_path / "restored", machines={"ledger": Ledger()}) as db:
        assert db.machine("ledger", Ledger).balance("cash") == 1


def test_a_backup_takes_a_time_after_the_last_command(tmp_path):
    with dengine.open(tmp_path / "db", machines={"ledger": Ledger()}) as db:
        db.machine("ledger", Ledger).pay_in("cash", 1)
        db.put("key", "value")
    cli("backup", tmp_path / "db", tmp_path / "backup", "--at", "0s ago", status=0)


def test_watch_shows_previous_values(path):
    arguments = "--since", 1, "--limit", 1, "--previous", "--dir", path
    assert "\tone" in cli("watch", *arguments, status=0).stdout
    assert '"previous": "one"' in cli("watch", "--json", *arguments, status=0).stdout


def test_a_point_needs_a_read_only_store(path):
    with pytest.raises(ConfigError, match="readonly"):
        dengine.open(path, at=1)


def test_a_damaged_log_gives_an_error_and_no_state(path):
    segment = segments(path)[0]
    overwrite(segment, segment.read_bytes().index(b"two\tlines"), b"TWO")
    with dengine.open(path, readonly=True, at=1) as past:
        assert dict(past) == {b"a": b"one"}
    with pytest.raises(CorruptionError, match="dengine check"):
        dengine.open(path, readonly=True, at=3)


def test_a_replay_that_would_starve_a_node_is_refused(path, tmp_path, monkeypatch):
    usage, limit = tmp_path / "memory.stat", tmp_path / "memory.max"
    monkeypatch.setattr(cgroups, "memory_files", lambda: [(bytes(usage), [bytes(limit)])])
    limit.write_text(f"{512 << 20}\n")
    usage.write_text(f"anon {100 << 20}\nfile {400 << 20}\n")
    assert exported("--at", 1, "--dir", path) == {b"a": b"one"}
    usage.write_text(f"anon {480 << 20}\nfile 0\n")
    assert "limit of 512 MiB, with 480 MiB in use" in cli("export", "--at", 1, "--dir", path).stderr


@pytest.fixture(scope="module")
def secure(tmp_path_factory):
    """A node with TLS and tokens, and the options of a token with each set of rights."""
    root = tmp_path_factory.mktemp("secure")
    write_certificates(root / "certs", [CertSpec("n1", ("127.0.0.1",))], 30)
    cluster = Cluster(root, 1)
    cluster.encrypt(root / "certs", access__required=True)
    with cluster:
        node = cluster.nodes[1]
        admin = (node.data / "admin.token").read_text().strip()

        def options(*rights):
            if not (file := root / "-".join(rights)).exists():
                file.write_text(create_token(node.health, admin, file.name, {"rights": rights}))
            return "--ca", root / "certs" / "ca.crt", "--token-file", file

        yield cluster, options


def test_the_past_needs_the_backup_permission(secure, tmp_path):
    cluster, options = secure
    health, endpoint = (
        ("--health", health_of(cluster)),
        ("--endpoint", endpoints_of(cluster, "https")),
    )
    for value in "deleted secret", "new":
        cli("put", "k", value, *endpoint, *options("write"), status=0)
    [(first, *_), _] = changes("--key", "k", "--since", 0, *health, *options("backup"))
    undo = "undo", "k", "--since", first, "--yes", *endpoint, *health
    for command in (
        ("get", "k", "--at", first, *health),
        ("list", "--at", first, *health),
        ("export", "--at", first, *health),
        ("backup", health_of(cluster), tmp_path / "b", "--at", first),
        ("history", "--since", 0, *health),
        undo,
    ):
        result = cli(*command, *options("read", "write", "watch"))
        assert result.exit_code
        assert "backup" in result.stderr
        assert "deleted secret" not in result.output
    assert "admin" in cli("compact", "--yes", *health, *options("backup")).stderr
    assert cli(*undo, *options("backup")).exit_code
    assert cli("get", "k", *endpoint, *options("read")).stdout.strip() == "new"
    cli(*undo, *options("backup", "read", "write"), status=0)
    assert cli("get", "k", *endpoint, *options("read")).stdout.strip() == "deleted secret"


@pytest.mark.parametrize("name", ["admin.token", "meta", "log/../admin.token", "/etc/passwd", ""])
def test_a_node_hands_out_only_the_files_of_its_past(secure, name):
    cluster, options = secure
    token = {"Authorization": f"Bearer {options('backup')[-1].read_text()}"}
    answer = request(cluster.nodes[1].health, "GET", f"/admin/past/file?name={name}", None, token)
    assert (answer.status, answer.json["code"]) == (400, "bad_query")


def test_two_clusters_and_a_member_directory_are_refused(tmp_path):
    with Cluster(tmp_path / "a") as one, Cluster(tmp_path / "b", 1) as other:
        for cluster in one, other:
            for value in "good", "bad":
                assert cluster.put(cluster.wait_leader(), "k", value).status == 200
        mixed = "--health", health_of(one), "--endpoint", endpoints_of(other)
        for command in ("undo", "k", "--since", 1, "--yes"), ("get", "k", "--at", 1):
            assert "do not lead to the same cluster" in cli(*command, *mixed).stderr
        both = f"{health_of(one)},{health_of(other)}"
        assert cli("history", "--since", 0, "--health", both).exit_code
        assert other.get(1, "k").json["value"] == "bad"

        one.terminate(3)
        assert "start its node" in cli("history", "--since", 0, "--dir", one.nodes[3].data).stderr
        own = "--health", health_of(one), "--endpoint", endpoints_of(one)
        assert "warning: skipping" in cli("undo", "k", "--since", 1, "--yes", *own, status=0).stderr
        assert one.get(one.wait_leader(), "k").json["value"] == "good"


def test_status_shows_the_reach_and_compact_drops_it(tmp_path):
    with Cluster(tmp_path) as cluster, dengine.Client(endpoints_of(cluster)) as db:
        health = health_of(cluster)
        db["k"] = "a deleted secret"
        last = db.put("k", "new")
        assert "past since" in cli("status", "--health", health, status=0).stdout
        assert cli("compact", "--yes", "--health", health, status=0).stdout.count("dropped") == 3
        assert f"oldest revision is {last}" in cli("list", "--at", 1, "--health", health).stderr
        assert exported("--at", last, "--health", health) == {b"k": b"new"}
        for node in cluster.nodes.values():
            for file in node.data.rglob("*"):
                assert not file.is_file() or b"deleted secret" not in file.read_bytes(), file


@pytest.mark.long
def test_compact_goes_on_after_a_node_that_is_down(tmp_path):
    with Cluster(tmp_path) as cluster:
        cluster.kill(1)
        cluster.wait_leader(other_than=[1])
        said = cli("compact", "--yes", "--health", health_of(cluster), status=3)
    assert said.stdout.count("dropped") == 2
    assert "1 of 3 nodes may still have their past" in said.stderr
    assert "nothing was changed" not in said.stderr

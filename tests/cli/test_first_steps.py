"""Common mistakes of new users and operators get an error that explains what to do."""

from __future__ import annotations

import gzip
import shutil
from pathlib import Path

import pytest

import dengine
from dengine.cli.status import advice
from dengine.errors import ConfigError, RequestError
from tests.cli.invoke import dengine as cli
from tests.support.cluster import Cluster, free_ports


def output(*arguments: object, status: int = 0) -> str:
    """Run a command, assert its exit status, and return its output as one line."""
    result = cli(*arguments, status=status)
    return " ".join(result.output.split())


def test_using_the_wrong_class_suggests_the_right_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    for opens in (dengine.open, dengine.Engine.open):
        with pytest.raises(ConfigError, match=r"use dengine\.Client"):
            opens("http://127.0.0.1:1")
    with pytest.raises(ConfigError, match=r"dengine\.open"):
        dengine.Client("./data")
    for kind in (dengine.Store, dengine.Engine):
        with pytest.raises(TypeError, match=r"use \w+\.open"):
            kind("data")
    assert not [*tmp_path.iterdir()]


def test_repr_of_store_and_engine(tmp_path: Path) -> None:
    with dengine.open(tmp_path) as store:
        store.update(a="1", b="2")
        assert repr(store) == f"<dengine.Store '{tmp_path}': 2 keys at revision 1>"
    assert repr(store).endswith(": closed>")
    assert repr(dengine.Engine.open(tmp_path)).endswith(": node 1, not started>")


@pytest.mark.parametrize("revision", [-1, 2**64])
def test_client_refuses_an_out_of_range_revision(revision: int) -> None:
    with dengine.Client(f"127.0.0.1:{free_ports(1)[0]}") as client:
        with pytest.raises(RequestError, match="is out of range"):
            client.put("k", "v", if_revision=revision)
        with pytest.raises(RequestError, match="is out of range"):
            client.delete("k", if_revision=revision)


def test_serve_takes_one_configuration_file(tmp_path: Path) -> None:
    assert "`dengine init`" in output("serve", status=2)
    assert "one FILE" in output("serve", "a", "--config-path", "b", status=2)
    assert "n7.toml" in output("serve", tmp_path / "n7.toml", status=2)


@pytest.mark.long
def test_etcdctl_style_options_and_wrong_ports(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1) as cluster:
        url = f"127.0.0.1:{cluster.nodes[1].http}"
        endpoint = ("--endpoint", url)
        for key in ("a/1", "a/2", "b"):
            output("put", key, "v", *endpoint)
        assert "`dengine list" in output("get", "a/", "--prefix", *endpoint, status=2)
        assert output("list", "--prefix", "a/", "--keys", *endpoint) == "a/1 a/2"
        event = output("watch", "--prefix", "b", "--since", 1, "--limit", 1, *endpoint)
        assert event == "3 put b v"
        assert "non-empty" in output("delete", "", "--prefix", *endpoint, status=2)
        assert output("delete", "a/", "--prefix", *endpoint) == "2"
        assert output("list", "--keys", *endpoint) == "b"
        assert "is not a health port" in output("status", "--health", url, status=3)


def test_status_detects_nodes_of_different_clusters() -> None:
    nodes = [{"url": url, "node": 1, "term": 1, "formed": True, "cluster_id": url} for url in "ab"]
    assert [*advice(nodes)] == ["these nodes belong to different clusters: a (ID a); b (ID b)"]
    assert not [*advice(nodes[:1])]


@pytest.mark.long
def test_documented_steps_restore_a_backup_into_a_cluster(tmp_path: Path) -> None:
    with dengine.open(tmp_path / "old") as store:
        store["k"] = "v"
        backup = Path(shutil.copy(store.snapshot(), tmp_path / "b"))
    (tmp_path / "b.gz").write_bytes(gzip.compress(backup.read_bytes()))
    cluster = Cluster(tmp_path)
    first, *others = nodes = [cluster.join(i) for i in (1, 2, 3)]
    health = ("--health", ",".join(f"127.0.0.1:{node.health}" for node in nodes))
    assert "unpack it first" in output("restore", tmp_path / "b.gz", first.data, status=1)
    assert "the backup first" in output("restore", first.data, backup, status=1)
    output("restore", backup, first.data)
    try:
        for node in nodes:
            node.process = cluster.spawn(node.id)
        for node in others:
            output("member", "add", node.id, f"127.0.0.1:{node.raft}", "--promote", *health)
        assert f"127.0.0.1:{first.raft}" in output("member", "list", *health)
        assert cluster.get(3, "k").json == {"value": "v"}
        assert "not queried: node 2, 3" in output("status", "--health", f"127.0.0.1:{first.health}")
        assert "Raft port" in output("status", "--health", f"127.0.0.1:{first.raft}", status=3)
        cluster.kill(3)
        shutil.rmtree(cluster.nodes[3].data)
        cluster.start(3)
        assert "`dengine member replace 3`" in output("status", *health)
    finally:
        cluster.stop()


def test_empty_token_file_is_named(tmp_path: Path) -> None:
    """The shell empties it if `dengine token new NAME > FILE` is repeated."""
    (file := tmp_path / "web.token").touch()
    health = f"127.0.0.1:{free_ports(1)[0]}"
    assert "is empty" in output("token", "list", "--health", health, "--token-file", file, status=3)

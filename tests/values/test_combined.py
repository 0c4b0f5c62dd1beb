"""Typed views, caches and `once` together with TLS, tokens, a fork and a backup."""

import pytest

import dengine
from dengine import errors
from dengine._security.ca import CertSpec, write_certificates
from tests.cli.invoke import dengine as cli
from tests.support.cluster import Cluster
from tests.support.processes import in_fork

pytestmark = pytest.mark.long


def write(store):
    view, cache = store.typed("app/n/", int), dengine.Cache(store, "app/cache/", max_bytes=5000)
    view.put("a", 1, ttl=100)
    assert view.modify("b", lambda n: n + 1, default=1) == 2
    assert store.touch("app/n/a", 5000)
    for i in range(100):  # evicts
        cache.set(f"{i}", i, ttl=1000 + i)
    assert cache.memoize(key=str)(lambda name: name * 2)("m") == "mm"
    assert store.once("app/setup", lambda: "first", str) == "first"


def check(store):
    view, cache = store.typed("app/n/", int), dengine.Cache(store, "app/cache/", max_bytes=5000)
    assert dict(view) == {"a": 1, "b": 2}
    assert store.item("app/n/a").remaining > 4000
    assert cache.get_many(["0", "99", "m"]) == {"99": 99, "m": "mm"}
    assert store.once("app/setup", lambda: "second", str) == "first"


def test_tls_and_a_token_for_one_prefix(tmp_path, monkeypatch):
    write_certificates(tmp_path / "certs", [CertSpec("n1", ("127.0.0.1",))], 30)
    cluster = Cluster(tmp_path, 1, settings={"access.required": True})
    cluster.encrypt(tmp_path / "certs")
    monkeypatch.setenv("DENGINE_CA", str(tmp_path / "certs" / "ca.crt"))
    with cluster:
        node = cluster.nodes[1]
        token = cli(
            "token",
            "new",
            "web",
            "--read",
            "--write",
            "--prefix",
            "app/",
            "--health",
            f"https://127.0.0.1:{node.health}",
            "--token-file",
            node.data / "admin.token",
        )
        monkeypatch.setenv("DENGINE_ACCESS_TOKEN", token.stdout.strip())
        with dengine.connect(f"https://127.0.0.1:{node.http}") as client:
            client.get("app/a")  # so that the child inherits a connection
            in_fork(lambda: write(client))
            check(client)
            with pytest.raises(errors.AccessError):
                dengine.Cache(client, "other/").set("k", 1)


def test_a_fork_and_a_backup_of_an_open_store(tmp_path):
    with dengine.connect(tmp_path / "store") as store:
        assert store.get("app/setup") is None  # the parent caches that
        in_fork(lambda: write(store))
        check(store)
        assert cli("backup", "--dir", tmp_path / "store", tmp_path / "backup").exit_code == 0
    assert cli("restore", tmp_path / "backup", tmp_path / "restored").exit_code == 0
    with dengine.connect(tmp_path / "restored") as store:
        check(store)

"""Every CLI command, against three nodes created by `dengine init --secure`.

The cluster uses TLS and tokens, and holds a lease, a lock and a state machine. The test follows its
whole life cycle, and fails at the end if any command was not exercised.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import ssl
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import click
import pytest

import dengine
from dengine.cli import root
from examples.ledger import Ledger
from tests.cli.invoke import dengine as cli
from tests.support.cluster import CONTEXTS, ROOT, START_S, Cluster, eventually
from tests.support.deployments import three_ports

TTL_S = 600


def commands(group: click.Group = root, prefix: str = "") -> Iterator[str]:
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        if isinstance(command, click.Group):
            yield from commands(command, f"{prefix}{name} ")
        else:
            yield prefix + name


class Secured(Cluster):
    """A secured cluster that records which CLI commands were run against it."""

    lease = ""

    def __init__(self, directory: Path, environment: pytest.MonkeyPatch) -> None:
        super().__init__(directory / "logs")
        self.directory, self.environment = directory, environment
        self.used: set[str] = set()
        flags = three_ports()
        self.do("init", directory, "--secure", "--yes", *flags)
        for i, node in self.nodes.items():
            node.http, node.health, node.raft = (int(str(port)) + i - 1 for port in flags[1::2])
            with self.file(i).open("a") as file:
                file.write('\n[machines]\nledger = "examples.ledger:Ledger"\n')
        environment.setenv("DENGINE_CA", str(directory / "ca.crt"))
        self.export_addresses()

    def export_addresses(self) -> None:
        for variable, port in (("DENGINE_ENDPOINT", "http"), ("DENGINE_HEALTH", "health")):
            ports = [getattr(node, port) for node in self.nodes.values()]
            self.environment.setenv(variable, ",".join(f"https://127.0.0.1:{p}" for p in ports))
            for each in ports:
                self.environment.setitem(
                    CONTEXTS, each, ssl.create_default_context(cafile=self.directory / "ca.crt")
                )

    def file(self, i: int) -> Path:
        return self.directory / f"n{i}.toml"

    def data(self, i: int) -> Path:
        return self.directory / "db" / f"n{i}"

    def url(self, i: int) -> str:
        return f"https://127.0.0.1:{self.nodes[i].health}"

    def do(self, command: str, *words: object, status: int = 0, token: str = "") -> str:
        done = cli(
            *command.split(),
            *words,
            env={"DENGINE_ACCESS_TOKEN": token} if token else {},
            status=status,
        )
        if not status:
            self.used.add(command)
        return done.output.strip()

    def process(self, log: Path, command: str, *words: object) -> subprocess.Popen[bytes]:
        self.used.add(command)
        with log.open("ab") as out:
            return subprocess.Popen(
                [sys.executable, "-m", "dengine", command, *map(str, words)],
                stdout=out,
                stderr=out,
                stdin=subprocess.DEVNULL,
                env={**os.environ, "PYTHONPATH": str(ROOT)},
            )

    def spawn(self, i: int) -> subprocess.Popen[bytes]:
        return self.process(self.nodes[i].log, "serve", self.file(i))

    def client(self) -> dengine.Client:
        return dengine.Client(os.environ["DENGINE_ENDPOINT"], timeout=START_S)


@pytest.mark.long
def test_every_command(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in [name for name in os.environ if name.startswith("DENGINE_")]:
        monkeypatch.delenv(name)
    with Secured(tmp_path, monkeypatch) as nodes:
        create_tokens(nodes)
        use_the_past(nodes)
        with nodes.client() as client, client.lock("app/lock", TTL_S):
            client.machine("ledger").pay_in("ann", 7)
            use_keys(nodes)
            use_leases(nodes)
            operate(nodes)
            back_up(nodes)
        change_members(nodes)
        nodes.stop()
        work_on_directories(nodes)
        start_all_at_once(nodes)
    assert nodes.used == {*commands()}, "a command is not covered by this test"


def create_tokens(nodes: Secured) -> None:
    own = (nodes.data(2) / "admin.token").read_text().strip()  # not valid on node 1
    admin = nodes.do("token new", "admin", "--admin", token=own)
    nodes.environment.setenv("DENGINE_ACCESS_TOKEN", admin)
    assert "only on its own node" in nodes.do("snapshot", token=own, status=1)
    nodes.do("token new", "old", "--read", "--write", "--prefix", "user:id:", "--prefix", "[a]")
    nodes.do("token change", "old", "--read")
    assert ["old", "read", "[a]", "user:id:"] in [
        line.split()[:4] for line in nodes.do("token list").splitlines()
    ]
    nodes.do("token revoke", "old")
    for words in (
        ("token revoke", admin),
        ("status", "--token-file", admin),
        ("status", "--health", f"https://admin:{admin}@127.0.0.1:{nodes.nodes[1].health}"),
        ("transfer", "--health", f"https://admin:{admin}@127.0.0.1:{nodes.nodes[1].health}"),
        ("get", "k", "--endpoint", f"https://admin:{admin}@127.0.0.1:99999"),
    ):
        output = nodes.do(*words, status=1 if words[0] == "token revoke" else 2)
        assert admin.partition(".")[2] not in output


def use_keys(nodes: Secured) -> None:
    web = nodes.do("token new", "web", "--read", "--write", "--watch", "--prefix", "app/")
    revision = int(nodes.do("put", "app/a", "1", token=web))
    nodes.do("put", "app/b", "2", "--ttl", TTL_S, token=web)
    assert nodes.do("get", "app/a", token=web) == "1"
    assert "app/b\t2" in nodes.do("list", "app/", token=web)
    assert "put\tapp/b\t2" in nodes.do(
        "watch", "app/", "--since", revision, "--limit", 1, token=web
    )
    file = nodes.directory / "keys.jsonl"
    exported = nodes.do("export", "app/", token=web)
    a, b = map(json.loads, exported.splitlines())
    assert (a, b["ttl"] > TTL_S / 2) == ({"key": "app/a", "value": "1"}, True)
    assert "state machines" in nodes.do("export", token=web, status=2)
    assert "lacks 'read'" in nodes.do("export", "--keys-only", token=web, status=1)
    file.write_text(exported)
    assert nodes.do("import", file, token=web) == "2 keys were written"
    file.write_text(exported + '\n{"key": "b", "value": ""}')
    refused = nodes.do("import", file, token=web, status=6)
    assert re.search("line 3: .* lacks 'write' on 'b'.*; 2 keys were written", refused)
    nodes.do("delete", "app/b", token=web)
    assert "lacks 'write' on 'b'" in nodes.do("put", "b", "1", token=web, status=1)
    assert "lacks 'admin'" in nodes.do("transfer", token=web, status=1)
    assert "app/lock\tholds" in nodes.do("lock list", "app/", token=web)
    log = nodes.directory / "run.log"
    with nodes.process(
        log, "run", "--lead", "app/job", "--", "sh", "-c", "echo $DENGINE_LOCK; exit 9"
    ) as job:
        assert (job.wait(START_S), "app/job" in log.read_text().splitlines()) == (9, True)


def use_the_past(nodes: Secured) -> None:
    with nodes.client() as db:
        good = db.put("past/k", "good")
        db["past/k"] = "bad"
        assert "\tgood\tbad" in nodes.do("history", "past/", "--since", good)
        nodes.do("undo", "past/", "--since", good, "--yes")
        assert db.pop("past/k") == b"good"
    assert nodes.do("compact", "--yes").count("has dropped its past") == 3


def use_leases(nodes: Secured) -> None:
    nodes.lease, other = nodes.do("lease grant", TTL_S), nodes.do("lease grant", TTL_S)
    nodes.do("put", "leased", "1", "--lease", nodes.lease)
    nodes.do("lease renew", nodes.lease, other)
    nodes.do("lease end", other)
    assert nodes.do("lease keys", nodes.lease) == "leased"
    assert nodes.lease in nodes.do("lease list")


def operate(nodes: Secured) -> None:
    assert nodes.do("version").startswith("dengine")
    assert "access" in nodes.do("config keys")
    nodes.do("config check", nodes.file(1))
    state = json.loads(nodes.do("status", "--json"))
    assert [(node["cluster_name"], node["tls"]["mixed"]) for node in state] == [
        ("dengine", False)
    ] * 3
    assert "only its public status" in nodes.do("status", token="a.b")
    assert "cluster version" in nodes.do("upgrade")
    target = nodes.wait_leader() % 3 + 1
    assert nodes.do("transfer", "--to", target) == f"node {target} is now the leader"
    nodes.do("certificates", "--out", nodes.directory, "--client", "shop", "--days", 1)
    nodes.do("token new", "shop", "--read", "--for-certificate", "shop")
    with pytest.MonkeyPatch.context() as environment:
        environment.delenv("DENGINE_ACCESS_TOKEN")
        environment.setenv("DENGINE_CERTIFICATE", str(nodes.directory / "shop.crt"))
        environment.setenv("DENGINE_KEY", str(nodes.directory / "shop.key"))
        assert nodes.do("get", "app/a") == "1"


def assert_intact(nodes: Secured, directory: Path) -> None:
    with dengine.open(directory, machines={"ledger": Ledger()}) as store:
        item = store.item("leased")
        assert item is not None
        assert (store["app/a"], item.lease) == (b"1", int(nodes.lease))
        assert store.machine("ledger").balance("ann") == 7


def back_up(nodes: Secured) -> None:
    nightly = nodes.do("token new", "nightly", "--backup")
    leader, directory = nodes.url(nodes.wait_leader()), nodes.directory
    assert "revision" in nodes.do("snapshot", "--health", leader, token=nightly)
    nodes.do("backup", leader, directory / "first", token=nightly)
    assert "lacks 'read'" in nodes.do("get", "app/a", token=nightly, status=1)
    nodes.do("restore", directory / "first", directory / "alone")
    assert "cluster version" in nodes.do("upgrade", directory / "alone")
    nodes.do("backup", directory / "alone", directory / "second")
    nodes.do("restore", directory / "second", directory / "again")
    assert_intact(nodes, directory / "again")
    (directory / "alone" / "meta").unlink()
    nodes.do("repair", directory / "alone", "--yes")
    assert_intact(nodes, directory / "alone")
    with dengine.open(directory / "again", machines={"ledger": Ledger()}) as store:
        assert store.count("app/lock/") == 1


def change_members(nodes: Secured) -> None:
    """A follower rejoins. Then a fourth node is added, wiped, replaced and removed."""
    lost = nodes.wait_leader() % 3 + 1
    nodes.terminate(lost)
    (nodes.data(lost) / "meta").unlink()
    nodes.do(
        "rejoin",
        nodes.data(lost),
        "--config-path",
        nodes.file(lost),
        "--health",
        ",".join(nodes.url(i) for i in nodes.alive()),
    )
    nodes.start(lost)
    nodes.do("certificates", "--out", nodes.directory, "n4=127.0.0.1")
    first, new = nodes.nodes[1], nodes.join(4)
    text = nodes.file(1).read_text()
    for old, changed in (
        ("/n1", "/n4"),
        ("node_id = 1", "node_id = 4"),
        (f"port = {first.http}\n", f"port = {new.http}\n"),
        (f"port = {first.health}\n", f"port = {new.health}\n"),
        ("},\n]", f'}},\n{{ id = 4, address = "127.0.0.1:{new.raft}", role = 4 }}]'),
    ):
        text = text.replace(old, changed)
    nodes.file(4).write_text(text)
    nodes.export_addresses()
    nodes.start(4)
    nodes.do("member add", 4, f"127.0.0.1:{new.raft}")
    assert nodes.do("member promote", 4) == "node 4 is a voter"
    nodes.kill(4)
    shutil.rmtree(nodes.data(4))
    nodes.start(4)
    assert nodes.do("member replace", 4) == "node 4 is a voter"
    nodes.do("member remove", 4)
    assert [row["id"] for row in json.loads(nodes.do("member list", "--json"))] == [1, 2, 3]


def work_on_directories(nodes: Secured) -> None:
    nodes.do("check", nodes.data(1))
    dump = nodes.do("log dump", nodes.data(1))
    assert "app/a" in dump
    assert os.environ["DENGINE_ACCESS_TOKEN"] not in dump
    nodes.do("recover", nodes.data(1), nodes.directory / "recovered", "--yes")
    assert_intact(nodes, nodes.directory / "recovered")


def start_all_at_once(nodes: Secured) -> None:
    log = nodes.directory / "cluster.log"
    with nodes.process(log, "cluster", *map(nodes.file, (1, 2, 3))) as all_nodes:
        try:
            eventually(
                "the usage hint is printed",
                lambda: (
                    "https://"
                    in "".join(line for line in log.read_text().splitlines() if "[Node" not in line)
                ),
                START_S,
            )
            with nodes.client() as client:
                assert client.machine("ledger").balance("ann") == 7
        finally:
            all_nodes.terminate()
    assert all_nodes.returncode == 0, log.read_text()

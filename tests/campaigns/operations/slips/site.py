"""A cluster as its operator has it: real nodes under a supervisor, and the `dengine` command."""

from __future__ import annotations

import itertools
import re
import shutil
import socket
import threading
import tomllib
from collections import Counter
from pathlib import Path

from tests.released import versions
from tests.support.cluster import eventually, request, toml

WAIT_S = 40.0
RESTART_S = 0.3
ALL = (1, 2, 3)


class Site(versions.Mixed):
    """Three nodes with the default cluster name. A node that exits is started again."""

    def __init__(self, root: Path, trees: dict[int, Path] | None = None) -> None:
        super().__init__(root, trees, strategy="DiskFirst")
        self.enabled: set[int] = set()
        self.exits: Counter[int] = Counter()  # since the operator last stopped the node
        self.written: list[str] = []  # the acknowledged keys
        self.numbers = itertools.count()
        self.lock = threading.Lock()
        self.closing = threading.Event()
        self.supervisor = threading.Thread(target=self.supervise)

    def __enter__(self) -> Site:
        self.supervisor.start()
        return self

    def stop(self) -> None:
        self.closing.set()
        self.supervisor.join()
        self.down(*self.nodes)

    def supervise(self) -> None:
        while not self.closing.wait(RESTART_S):
            with self.lock:
                for i in self.enabled - set(self.alive()):
                    self.exits[i] += 1
                    self.nodes[i].process = self.spawn(i)

    # ---------------------------------------------------------------------------- single steps
    def up(self, *ids: int) -> None:
        with self.lock:
            for i in ids:
                self.enabled.add(i)
                self.nodes[i].process = self.spawn(i)

    def down(self, *ids: int) -> None:
        with self.lock:
            self.kill(*(i for i in ids if self.nodes[i].process))
            for i in ids:
                self.enabled.discard(i)
                del self.exits[i]

    def configure(self, i: int, members=ALL, *, join=True, addresses=None) -> None:
        """Write the node's configuration. `addresses` overrides those of some members."""
        with self.lock:
            node = self.nodes.get(i) or self._make(i)
        self._write_config(node, [self.nodes[n] for n in sorted({*members, i})])
        config = tomllib.loads(node.config.read_text())
        config["cluster"]["join"] = join
        for member in config["cluster"]["initial_cluster"]:
            member["address"] = (addresses or {}).get(member["id"], member["address"])
        node.config.write_text("".join(f"{k} = {toml(v)}\n" for k, v in config.items()))

    def empty(self, *ids: int) -> None:
        """Stop the nodes, delete their directories, and set `join = true`."""
        for i in ids:
            self.configure(i)
        self.down(*ids)
        for i in ids:
            shutil.rmtree(self.data(i), ignore_errors=True)

    def data(self, i: int) -> Path:
        return self.nodes[i].data

    def address(self, i: int) -> str:
        return f"127.0.0.1:{self.nodes[i].raft}"

    def ports(self, *ids: int) -> str:
        return ",".join(f"127.0.0.1:{self.nodes[i].health}" for i in ids or self.nodes)

    def new_path(self) -> Path:
        return self.root / f"saved-{next(self.numbers)}"

    def copy(self, i: int) -> Path:
        return shutil.copytree(self.data(i), self.new_path(), ignore=lambda *_: ["socket"])

    def put_back(self, i: int, copy: Path) -> None:
        self.down(i)
        shutil.rmtree(self.data(i), ignore_errors=True)
        shutil.copytree(copy, self.data(i))

    def run(self, *arguments: object, status: int = 0, says: str = "") -> str:
        done = versions.run(versions.THIS, "-m", "dengine", *arguments)
        output = " ".join((done.stdout + done.stderr).split())
        assert (done.returncode, says in output) == (status, True), (arguments, done)
        return output

    def member(self, *arguments: object, **expected) -> None:
        self.run("member", *arguments, "--health", self.ports(), **expected)

    def write(self, *ids: int) -> None:
        """Write a new key through each of these nodes."""
        for i in ids:
            key = f"{self.root.name}/{next(self.numbers)}"
            eventually(
                f"node {i} accepts a write",
                lambda i=i, key=key: self.put(i, key, key).status == 200,
                WAIT_S,
            )
            self.written.append(key)

    def lead(self, i: int) -> None:
        def leads() -> bool:
            if (leader := self.wait_leader(WAIT_S)) != i:
                request(self.nodes[leader].health, "POST", f"/admin/transfer?to={i}")
            return leader == i

        eventually(f"node {i} leads", leads, WAIT_S)

    # ---------------------------------------------------------- the procedures of the manual
    def form(self) -> None:
        self.up(*ALL)
        self.write(*ALL)

    def old_copy(self, i: int) -> Path:
        """Copy the directory of a stopped member, which then restarts and takes more writes."""
        self.down(i)
        copy = self.copy(i)
        self.up(i)
        self.write(i)
        self.wait_connected(i)
        return copy

    def add(self, *ids: int) -> None:
        self.empty(*ids)
        self.up(*ids)
        for i in ids:
            self.member("add", i, self.address(i), "--promote", says="is a voter")
            self.write(i)

    def remove(self, i: int) -> None:
        self.member("remove", i)
        self.is_refused(i, "was removed from the cluster")
        self.down(i)

    def replace(self, i: int) -> None:
        self.empty(i)
        self.up(i)
        self.member("replace", i, says="is a voter")
        self.write(i)

    def rejoin(self, i: int, health: str = "", **expected) -> None:
        self.down(i)
        health = health or self.ports(*self.enabled)
        config = self.nodes[i].config
        self.run("rejoin", self.data(i), "--config-path", config, "--health", health, **expected)

    def local_store(self) -> None:
        program = "import dengine, sys\nwith dengine.open(sys.argv[1]) as db: db['local'] = 'local'"
        assert versions.run(versions.THIS, "-c", program, self.data(1)).returncode == 0
        self.written.append("local")
        self.configure(1, [1], join=False)

    def grow(self) -> None:
        self.up(1)
        self.add(2, 3)
        self.configure(1, join=False)

    def backup(self) -> Path:
        self.run("backup", self.ports(), file := self.new_path())
        return file

    def restore(self, i: int, file: Path) -> None:
        self.empty(i)
        self.run("restore", file, self.data(i), "--node-id", i)

    def survivors(self) -> list[int]:
        """Return the stopped nodes in order of their reports, the one to recover from first.

        Any node may lack the last acknowledged write, even the leader: two followers suffice.
        """

        def term_and_entry(i: int) -> tuple[int, int]:
            report = self.run("recover", self.data(i))
            [(entry, term)] = re.findall(r"ends at entry (\d+) \(term (\d+)\)", report)
            return int(term), int(entry)

        return sorted(ALL, key=term_and_entry, reverse=True)

    def recover(self, i: int) -> None:
        self.down(i)
        self.run("recover", self.data(i).rename(self.new_path()), self.data(i), "--yes")
        self.configure(i)

    # ---------------------------------------------------------------------------------- checks
    def wait_connected(self, i: int) -> None:
        def is_connected() -> bool:
            return {*(self.health(i) or {}).get("connected", ())} == self.enabled - {i}

        eventually(f"node {i} is connected", is_connected, WAIT_S)

    def is_listening(self, i: int) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.nodes[i].raft)) == 0

    def logs(self, i: int, text: str) -> None:
        eventually(f"node {i} logs {text!r}", lambda: text in self.nodes[i].log.read_text(), WAIT_S)

    def is_refused(self, i: int, text: str, times: int = 2) -> None:
        """Wait until the node has exited so many more times, and never led meanwhile."""
        goal = self.exits[i] + times

        def has_exited() -> bool:
            assert self.check(i, "/primary") != 200, f"node {i} leads"
            return self.exits[i] >= goal

        eventually(f"node {i} is refused", has_exited, WAIT_S)
        self.logs(i, text)

    def verify(self) -> None:
        """The enabled nodes are the voters of one cluster, with exactly the acknowledged keys."""
        self.write(*self.enabled)
        leader = self.nodes[self.wait_leader()]
        members = request(leader.health, "GET", "/admin/members").json
        assert {row["id"]: row["role"] for row in members} == dict.fromkeys(self.enabled, "voter")
        assert len(members) >= len(ALL)
        for i in self.enabled:
            for key in self.written:
                assert self.get(i, key, "linearizable").json == {"value": key}, (i, key)
            assert self.health(i)["keys"] == len(self.written)
        assert not self.exits, f"healthy nodes have exited: {self.exits}"

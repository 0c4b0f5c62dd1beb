"""A new version of a program, and of a command, on a cluster that goes on: one node after the other
is started with it."""
from __future__ import annotations

import textwrap
from pathlib import Path
from typing import Any

import pytest

from dengine import Client, errors
from tests.support.cluster import Cluster, eventually

WAIT_S = 15.0
OLD = """
import json
import dengine

class Book(dengine.Machine):
    def __init__(self):
        self.lines = []

    @dengine.command
    def write(self, line: str) -> int:
        self.lines.append(line)
        return len(self.lines)

    @dengine.query
    def read(self) -> list[str]:
        return self.lines

    def save(self) -> bytes:
        return json.dumps(self.lines).encode()

    def load(self, data: bytes) -> None:
        self.lines = json.loads(data)
"""
NEW = OLD.replace("""    @dengine.command
    def write(self, line: str) -> int:
        self.lines.append(line)
        return len(self.lines)
""", """    @dengine.command(version=2)
    def write(self, line: str, by: str = "") -> int:
        self.lines.append(f"{line}, by {by}" if by else line)
        return len(self.lines)

    @write.was(1)
    def write_1(self, line: str) -> int:
        return self.__class__.write.function(self, line)

    @dengine.command
    def strike(self) -> int:
        self.lines.pop()
        return len(self.lines)
""")


class Programs(Cluster):
    """Each node has a folder of its own, from which it imports its program."""

    def install(self, i: int, program: str) -> None:
        (self.nodes[i].directory / "program.py").write_text(textwrap.dedent(program))


def takes(client: Client, line: str) -> int:
    """A line with an argument that only the new program has; 0: not yet."""
    try:
        return int(client.machine("book").write(line, by="ann"))
    except errors.RequestError:
        return 0


@pytest.mark.long
def test_node_after_node(tmp_path: Path) -> None:
    cluster = Programs(tmp_path, 3, settings={"machines": {"book": "program:Book"}})
    for i in cluster.nodes:
        cluster.install(i, OLD)
    with cluster, Client([f"http://127.0.0.1:{n.http}" for n in cluster.nodes.values()]) as client:
        book: Any = client.machine("book")
        written = [book.write("first")]
        for i in (1, 2, 3):
            with pytest.raises(errors.RequestError):
                book.write("by nobody yet", by="ann")
            cluster.install(i, NEW)
            cluster.terminate(i)
            written.append(book.write(f"without {i}"))
            cluster.restart(i)
            # From its first moment on:
            with Client(f"http://127.0.0.1:{cluster.nodes[i].http}") as one:
                written += [one.machine("book").write(f"node {i}, line {j}") for j in range(20)]
                if i < 3:
                    with pytest.raises(errors.RequestError, match=r"ot all nodes have .*strike"):
                        one.machine("book").strike()
            cluster.wait_leader()
            written += [book.write(f"node {i} is new, line {j}") for j in range(4)]

        written.append(eventually(
            "all nodes have told of their program", lambda: takes(client, "last"), WAIT_S))
        assert written == [*range(1, 78)]
        lines = book.read(consistency="linearizable")
        assert (len(lines), lines[-1]) == (77, "last, by ann")
        for node in cluster.nodes.values():
            with Client(f"http://127.0.0.1:{node.http}") as one:
                assert one.machine("book").read() == lines
        assert book.strike() == 76


@pytest.mark.long
def test_a_node_without_the_version_stops_and_says_so(tmp_path: Path) -> None:
    """It comes back with the old program, after the new command was used."""
    cluster = Programs(tmp_path, 3, settings={"machines": {"book": "program:Book"}})
    for i in cluster.nodes:
        cluster.install(i, NEW)
    with cluster, Client([f"http://127.0.0.1:{n.http}" for n in cluster.nodes.values()]) as client:
        eventually("all nodes have told of their program", lambda: takes(client, "a line"), WAIT_S)
        cluster.terminate(3)
        cluster.install(3, OLD)
        client.machine("book").write("one more", by="ann")
        process = cluster.nodes[3].process = cluster.spawn(3)
        assert process.wait(WAIT_S) == 1
        assert "book.write/2, which this program lacks" in cluster.nodes[3].log.read_text()
        cluster.nodes[3].process = None
        cluster.install(3, NEW)
        cluster.restart(3)
        with Client(f"http://127.0.0.1:{cluster.nodes[3].http}") as one:
            assert len(one.machine("book").read(consistency="linearizable")) == 2

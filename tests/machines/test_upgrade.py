"""Rolling upgrades to a new version of a program and of its commands."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from dengine import Client, errors
from tests.machines.programs import WAIT_S, Programs
from tests.support.cluster import eventually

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
NEW = OLD.replace(
    """    @dengine.command
    def write(self, line: str) -> int:
        self.lines.append(line)
        return len(self.lines)
""",
    """    @dengine.command(version=2)
    def write(self, line: str, by: str = "") -> int:
        self.lines.append(f"{line}, by {by}" if by else line)
        return len(self.lines)

    @write.was(1)
    def write_1(self, line: str) -> int:
        self.lines.append(line)
        return len(self.lines)

    @dengine.command
    def strike(self) -> int:
        self.lines.pop()
        return len(self.lines)
""",
)


def try_new_write(client: Client, line: str) -> int:
    """Write a line with an argument that only the new program has. Return 0 if it is refused."""
    try:
        return int(client.machine("book").write(line, by="ann"))
    except errors.RequestError:
        return 0


@pytest.mark.long
def test_rolling_upgrade(tmp_path: Path) -> None:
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
            # The node accepts commands as soon as it has restarted.
            with Client(f"http://127.0.0.1:{cluster.nodes[i].http}") as one:
                written += [one.machine("book").write(f"node {i}, line {j}") for j in range(20)]
                if i < 3:
                    with pytest.raises(errors.RequestError, match=r"ot all nodes have .*strike"):
                        one.machine("book").strike()
            cluster.wait_leader()
            written += [book.write(f"node {i} is new, line {j}") for j in range(4)]

        written.append(
            eventually("the new version is usable", lambda: try_new_write(client, "last"), WAIT_S)
        )
        assert written == [*range(1, 78)]
        lines = book.read(consistency="linearizable")
        assert (len(lines), lines[-1]) == (77, "last, by ann")
        for node in cluster.nodes.values():
            with Client(f"http://127.0.0.1:{node.http}") as one:
                assert one.machine("book").read() == lines
        assert book.strike() == 76


@pytest.mark.long
def test_node_without_a_logged_command_version_stops_with_an_error(tmp_path: Path) -> None:
    """The node restarts with the old program after the new command version was used."""
    cluster = Programs(tmp_path, 3, settings={"machines": {"book": "program:Book"}})
    for i in cluster.nodes:
        cluster.install(i, NEW)
    with cluster, Client([f"http://127.0.0.1:{n.http}" for n in cluster.nodes.values()]) as client:
        eventually("the new version is usable", lambda: try_new_write(client, "a line"), WAIT_S)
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

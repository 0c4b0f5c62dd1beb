"""Generate clients with the commands of examples/clients/README.md, and run the examples."""

import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.cli.invoke import dengine as cli
from tests.support.cluster import ROOT, SLOW_ELECTIONS, Cluster, request
from tests.support.manual import blocks
from tests.support.proxies import proxy
from tests.support.requirements import needs_program

pytestmark = [pytest.mark.long, pytest.mark.network, needs_program("nginx")]

GUIDE = ROOT / "examples" / "clients" / "README.md"
OUTPUT = re.compile(
    r"""raw value: 00ff80
JSON value: 00ff80
page: blob/a blob/b
page: blob/c blob/d
page: blob/e
lease (?P<lease>\d+) has token (?P<token>\d+)
transaction: run (?P<run>\d+) at revision (?P<revision>\d+)
transaction: refused
put: lease_gone
"""
)
SETTINGS = {
    "GOFLAGS": "-buildvcs=false '-gcflags=all=-N -l -dwarf=false'",  # compiles faster
    "GOGC": "400",
    "CGO_ENABLED": "0",
    "npm_config_audit": "false",
    "npm_config_update_notifier": "false",
}


@pytest.mark.parametrize(
    ("tool", "example"),
    [
        pytest.param("go", "main.go", marks=needs_program("go")),
        pytest.param("npm", "main.mts", marks=needs_program("npm")),
    ],
)
def test_client_works_before_and_after_a_restore(tool: str, example: str, tmp_path: Path) -> None:
    (commands,) = (b.code for b in blocks(GUIDE) if b.code.startswith(tool))
    build, _, start = commands.rpartition("\n")
    project = tmp_path / "project"
    project.mkdir()
    shutil.copy(ROOT / "examples" / "clients" / example, project)
    backup = tmp_path / "backup"

    with Cluster(tmp_path / "old", settings=SLOW_ELECTIONS) as cluster, nginx(cluster) as port:
        shell(build, project, port)
        before = run_example(start, project, port)
        cli("backup", f"127.0.0.1:{cluster.nodes[1].health}", backup, status=0)
    with restored(backup, tmp_path / "new") as cluster, nginx(cluster) as port:
        after = run_example(start, project, port)

    assert (before["run"], after["run"]) == (1, 2)
    assert before["revision"] < 2**32 < after["token"] < after["revision"] < 2**53
    assert 2**32 < before["lease"] < after["lease"] < 2**53


@pytest.mark.parametrize(
    ("tool", "example", "changes"),
    [
        pytest.param("python3", "main.py", {}),
        pytest.param("mvn", "Main.java", {}, marks=needs_program("mvn")),
        pytest.param(  # the generator's default library, which cannot read a null result
            "mvn",
            "Main.java",
            {"--library native": "", "updateBaseUri": "setBasePath", "user/ada": "runs"},
            marks=needs_program("mvn"),
        ),
    ],
)
def test_client_pages_transacts_and_fences(tool, example, changes, tmp_path):
    (commands,) = (b.code for b in blocks(GUIDE) if b.code.startswith(tool))
    source = (ROOT / "examples" / "clients" / example).read_text()
    for old, new in changes.items():
        commands, source = commands.replace(old, new), source.replace(old, new)
    (tmp_path / example).write_text(source)
    build, _, start = commands.rpartition("\n")
    with Cluster(tmp_path, 1) as cluster:
        shell(build, tmp_path, cluster.nodes[1].http)
        assert shell(start, tmp_path, cluster.nodes[1].http).splitlines() == [
            "page: ada bob",
            "page: eve",
            "sum: 5",
            "deleted: 3",
            "ada: found" if changes else "ada: missing",
            "late put: 409",
            "report: done",
        ]


def run_example(command: str, project: Path, port: int) -> dict[str, int]:
    """Return the numbers that the example prints."""
    output = shell(command, project, port)
    match = OUTPUT.fullmatch(output)
    assert match, output
    numbers = {name: int(text) for name, text in match.groupdict().items()}
    report = request(port, "GET", "/item/report?consistency=linearizable").json
    assert (report["value"], report["revision"]) == ("done", numbers["revision"])
    return numbers


def shell(commands: str, directory: Path, port: int) -> str:
    done = subprocess.run(
        ["sh", "-ec", commands.replace(":8080", f":{port}")],
        cwd=directory,
        env=os.environ | SETTINGS,
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@contextmanager
def nginx(cluster: Cluster) -> Iterator[int]:
    for node_id in cluster.nodes:
        cluster.wait_caught_up(node_id)
    nodes = cluster.nodes.values()
    ports = [node.http for node in nodes] + [node.health for node in nodes]
    with proxy("nginx", ports, cluster.root) as port:
        yield port


@contextmanager
def restored(backup: Path, directory: Path) -> Iterator[Cluster]:
    cluster = Cluster(directory, settings=SLOW_ELECTIONS)
    first, *others = map(cluster.join, cluster.nodes)
    timeout_ms = SLOW_ELECTIONS["raft.election.election_timeout_min_ms"]
    cli("restore", backup, first.data, "--election-timeout-min-ms", timeout_ms, status=0)
    options = ("--promote", "--health", f"127.0.0.1:{first.health}")
    try:
        cluster.start(first.id)
        cluster.wait_leader()
        for node in others:
            node.process = cluster.spawn(node.id)
            cli("member", "add", node.id, f"127.0.0.1:{node.raft}", *options, status=0)
        yield cluster
    finally:
        cluster.stop()

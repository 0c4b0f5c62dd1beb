"""Commands that print secrets leave no file that everyone can read."""

import errno
import os
import stat
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from dengine.cli.output import make_private_if_file
from tests.cli.invoke import dengine
from tests.support.cluster import ROOT, Cluster


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, str]]:
    with Cluster(tmp_path_factory.mktemp("node"), 1) as cluster:
        assert cluster.put(1, "password", "secret").status == 200
        node = cluster.nodes[1]
        yield {"http": f"127.0.0.1:{node.http}", "health": f"127.0.0.1:{node.health}"}


def mode_of(file: Path) -> int:
    return stat.S_IMODE(file.stat().st_mode)


@pytest.mark.long
@pytest.mark.parametrize(
    "command",
    ["backup {health} -", "export --endpoint {http}", "token new web --read --health {health}"],
)
def test_redirected_output_is_private(node: dict[str, str], tmp_path: Path, command: str) -> None:
    file = tmp_path / "output"
    with file.open("wb") as output:
        file.chmod(0o644)
        words = command.format(**node).split()
        subprocess.run(
            [sys.executable, "-m", "dengine", *words], cwd=ROOT, stdout=output, check=True
        )
    assert (mode_of(file), file.stat().st_size > 0) == (0o600, True)


@pytest.mark.long
def test_backup_file_is_private(node: dict[str, str], tmp_path: Path) -> None:
    dengine("put", "k", "v", "--endpoint", node["http"], status=0)
    dengine("backup", node["health"], tmp_path / "running", status=0)
    dengine("restore", tmp_path / "running", tmp_path / "data", status=0)
    dengine("backup", tmp_path / "data", tmp_path / "closed", status=0)
    assert mode_of(tmp_path / "running") == mode_of(tmp_path / "closed") == 0o600


@pytest.mark.parametrize(("before", "after"), [(0o666, 0o600), (0o640, 0o640)])
def test_only_a_file_that_everyone_can_read_is_changed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, before: int, after: int
) -> None:
    with (file := tmp_path / "output").open("w") as output, monkeypatch.context() as patch:
        file.chmod(before)
        patch.setattr(sys, "stdout", output)
        make_private_if_file()
    assert mode_of(file) == after


def test_mode_that_cannot_be_changed_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def refuse(*_: object) -> None:
        raise PermissionError(errno.EPERM, os.strerror(errno.EPERM))

    with (file := tmp_path / "output").open("w") as output, monkeypatch.context() as patch:
        file.chmod(0o644)
        patch.setattr(sys, "stdout", output)
        patch.setattr(os, "fchmod", refuse)
        make_private_if_file()
    assert "everyone can read the output file" in capsys.readouterr().err

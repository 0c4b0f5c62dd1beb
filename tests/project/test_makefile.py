"""`make clean` deletes the data of the sample nodes, and only while none is running."""

import os
import subprocess
from pathlib import Path

import pytest

import dengine

ROOT = Path(__file__).resolve().parents[2]


def make(*arguments: str, directory: Path) -> str:
    command = ["make", "--no-print-directory", "-f", str(ROOT / "Makefile"), *arguments]
    environment = {"PATH": os.environ["PATH"]}  # these tests may run inside make
    return subprocess.run(
        command, cwd=directory, env=environment, text=True, check=True, capture_output=True
    ).stdout


def test_clean_removes_logs_and_databases_only(tmp_path):
    for name in ("db/n1/log", "logs", "config"):
        (tmp_path / name).mkdir(parents=True)
    assert "deleting all data of the nodes: db/n1" in make("clean", directory=tmp_path)
    assert [p.name for p in tmp_path.iterdir()] == ["config"]
    assert "deleting" not in make("clean", directory=tmp_path)


def test_clean_refuses_while_a_node_runs(tmp_path):
    with dengine.open(tmp_path / "db" / "n1") as store:
        store["k"] = "precious"
        with pytest.raises(subprocess.CalledProcessError) as refused:
            make("clean", directory=tmp_path)
        assert f"a node runs on db/n1, process {os.getpid()}: nothing" in refused.value.stderr
        assert store["k"] == b"precious"
    make("clean", directory=tmp_path)
    assert not (tmp_path / "db").exists()

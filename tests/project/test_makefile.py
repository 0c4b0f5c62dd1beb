"""Check the Makefile's help and targets, without building anything."""

import os
import re
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

import dengine

ROOT = Path(__file__).resolve().parents[2]
TARGETS = [
    "install", "start-cluster", "start-node1", "start-node2", "start-node3", "start-nginx",
    "test", "test-all", "sanitize", "guard", "chaos", "torture", "histories", "lint",
    "bench", "bench-quick", "bench-peers", "wheel", "wheels", "image", "site", "release",
    "clean",
]  # fmt: skip


def make(*arguments: str, directory: Path = ROOT) -> str:
    command = ["make", "--no-print-directory", "-f", str(ROOT / "Makefile"), *arguments]
    environment = {"PATH": os.environ["PATH"]}  # these tests may run inside make
    return subprocess.run(
        command, cwd=directory, env=environment, text=True, check=True, capture_output=True
    ).stdout


def test_help_is_the_default_and_names_every_target():
    text = make()
    assert text == make("help")
    for target in TARGETS:
        assert re.search(rf"^  .*\b{target}\b.*  \w", text, re.MULTILINE), target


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


def test_each_build_flavour_has_its_own_stamp_file(tmp_path):
    for name in ("pyproject.toml", "setup.py"):
        (tmp_path / name).touch()
    for target in ("install", "test"):
        for flavour in ("release", "debug"):
            plan = make("--dry-run", target, f"DENGINE_BUILD={flavour}", directory=tmp_path)
            assert f".venv/built-{flavour}" in plan
            assert ("DENGINE_TESTS='sim/*" in plan) == (target == "test")


@pytest.mark.parametrize("target", ["start-cluster", "start-node1", "install"])
def test_starting_nodes_does_not_install_test_tools(tmp_path: Path, target: str) -> None:
    for name in ("pyproject.toml", "setup.py"):
        (tmp_path / name).touch()
    plan = make("--dry-run", target, directory=tmp_path)
    assert plan.count("--editable") == 1
    assert ("[test-all,lint,wheel]" in plan) == (target == "install")


def test_release_forwards_the_interpreter_list() -> None:
    assert "tools.wheels one two\n" in make("--dry-run", "release", "PYTHONS=one two")


@pytest.mark.parametrize("has_grpc", [False, True])
def test_wheel_ends_with_a_warning_if_it_lacks_grpc(tmp_path, has_grpc):
    with zipfile.ZipFile(tmp_path / "built", "w") as wheel:
        wheel.writestr("dengine/_core/http/http2.pyi", "")
        if has_grpc:
            wheel.writestr("dengine/_core/http/http2.cpython-311-x86_64-linux-gnu.so", "")
    # These two modules take the place of the tools, which need minutes.
    (tmp_path / "build.py").write_text("import os; os.renames('built', 'dist/dengine.whl')")
    (tmp_path / "auditwheel.py").write_text("raise SystemExit(1)")
    options = f"RUN={sys.executable}", "INSTALLED="
    output = subprocess.check_output(
        ["make", "-f", ROOT / "Makefile", "wheel", *options],
        cwd=tmp_path,
        env={"PATH": os.environ["PATH"]},
        stderr=subprocess.STDOUT,
        text=True,
    )
    assert ("libnghttp2-dev" in output.splitlines()[-1]) != has_grpc


def test_another_python_is_tested_without_the_checkouts_environment() -> None:
    plan = make("--dry-run", "test-python", f"PYTHON={sys.executable}").replace(sys.executable, "")
    assert f"build/python3.{sys.version_info.minor}/bin/python -m pytest" in plan
    assert ".venv" not in plan

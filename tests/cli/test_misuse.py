"""What a hurried or hostile user does to the commands: each time one clear message, the right exit
status, and nothing lost."""
from __future__ import annotations

import os
import shutil
import signal
import socket
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

import dengine
from dengine import config
from dengine.cli import root
from dengine.client import Client
from dengine.errors import ConfigError, CorruptionError
from tests.support.data_directory import overwrite, populate
from tests.support.processes import WAIT_S

PAGE = 4096


def run(*words: object) -> Result:
    return CliRunner().invoke(root, [str(w) for w in words])


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    populate(tmp_path / "data")
    return tmp_path / "data"


# ------------------------------------------------------------------------------------ directories
def test_a_backup_touches_no_file_but_its_own(directory: Path, tmp_path: Path) -> None:
    (tmp_path / "b.new").write_text("precious")
    assert run("backup", tmp_path, tmp_path / "b").exit_code == 1
    assert run("backup", directory, tmp_path / "b").exit_code == 0
    assert sorted(p.name for p in tmp_path.iterdir()) == ["b", "b.new", "data"]
    assert (tmp_path / "b.new").read_text() == "precious"


def test_a_directory_that_is_filled_during_the_question(directory: Path, tmp_path: Path,
                                                        monkeypatch: pytest.MonkeyPatch) -> None:
    new = tmp_path / "new"
    monkeypatch.setattr("click.confirm", lambda *_, **__: populate(new))
    refused = run("recover", directory, new)
    assert (refused.exit_code, "is not empty" in refused.output) == (1, True)
    with dengine.open(new) as store:
        assert len(store) == 100


def test_a_restore_that_was_killed(directory: Path, tmp_path: Path) -> None:
    """A check says of it what a start does."""
    (directory / "meta").unlink()
    shutil.rmtree(directory / "log")
    (directory / "snapshot" / f"{9:016x}.snap.new").write_text("")
    said = run("check", directory)
    assert (said.exit_code, "after an interrupted restore" in said.output) == (2, True)
    with pytest.raises(CorruptionError):
        dengine.open(directory)


def test_a_log_on_another_disk(directory: Path, tmp_path: Path) -> None:
    (directory / "log").rename(tmp_path / "elsewhere")
    (directory / "log").symlink_to(tmp_path / "elsewhere")
    assert run("check", directory).exit_code == 0
    with dengine.open(directory) as store:
        assert len(store) == 100


def test_what_is_looked_at_is_not_mended(directory: Path) -> None:
    overwrite(directory / "meta", PAGE + 20, b"\xff")
    before = (directory / "meta").read_bytes()
    assert run("recover", directory).exit_code == 0
    assert (directory / "meta").read_bytes() == before


def test_a_repair_keeps_what_it_gives_up(directory: Path) -> None:
    """Also what stands behind the damage in the same file, which the log goes on using."""
    segment = directory / "log" / f"{1:016x}.seg"
    overwrite(segment, 3 * PAGE + 500, b"\xff")
    damaged = segment.read_bytes()
    assert run("repair", directory, "--yes").exit_code == 0
    assert segment.with_suffix(".seg.corrupt").read_bytes() == damaged


def test_a_hard_state_of_a_newer_format_is_not_replaced(directory: Path, tmp_path: Path) -> None:
    for slot in (0, PAGE):
        overwrite(directory / "meta", slot + 8, b"\x63")
    before = (directory / "meta").read_bytes()
    file = tmp_path / "n1.toml"
    file.write_text(f'[cluster]\nnode_id = 1\ndb_root_dir = "{directory}"\n'
                    'initial_cluster = [{ id = 1, address = "127.0.0.1:9081" }]\n')
    refused = run("rejoin", directory, "--config-path", file, "--health", "127.0.0.1:1")
    assert (refused.exit_code, "newer format" in refused.output) == (1, True)
    assert (directory / "meta").read_bytes() == before


# ----------------------------------------------------------------------------------- configuration
def test_text_in_the_environment_may_be_quoted(tmp_path: Path) -> None:
    file = tmp_path / "n1.toml"
    file.write_text('[cluster]\nnode_id = 1\ndb_root_dir = "here"\n'
                    'initial_cluster = [{ id = 1, address = "127.0.0.1:9081" }]\n')
    for said in ("/there", '"/there"', "'/there'"):
        got = config.load(file, environ={"DENGINE__CLUSTER__DB_ROOT_DIR": said})
        assert str(got.cluster.db_root_dir) == "/there"


@pytest.mark.parametrize("text", ["a = " + "[" * 5000, "a = " + "9" * 5000])
def test_a_file_that_the_parser_cannot_take(text: str) -> None:
    with pytest.raises(ConfigError, match=r"n1.toml: invalid TOML"):
        config.loads(text, "n1.toml")


def test_a_path_that_is_too_long() -> None:
    with pytest.raises(ConfigError, match="too long"):
        config.load("n" * 300, environ={})


# ------------------------------------------------------------------------------------- over a wire
def test_ctrl_c_during_a_write_does_not_say_that_nothing_was_changed() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent.settimeout(WAIT_S)
        command = [sys.executable, "-m", "dengine", "put", "k", "v", "--timeout", "60",
                   "--endpoint", f"http://127.0.0.1:{silent.getsockname()[1]}"]
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as put:
            connection, _ = silent.accept()
            with connection:
                connection.recv(1)
                put.send_signal(signal.SIGINT)
                _, said = put.communicate(timeout=WAIT_S)
    assert (put.returncode, "may or may not be applied" in said) == (4, True)


def test_a_health_port_that_speaks_no_http() -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        command = [sys.executable, "-m", "dengine", "status", "--health",
                   f"127.0.0.1:{other.getsockname()[1]}"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as status:
            other.settimeout(WAIT_S)
            connection, _ = other.accept()
            with connection:
                connection.recv(1)
                connection.sendall(b"220 mail.example.com\r\n")
            out, _ = status.communicate(timeout=WAIT_S)
    assert "down" in out


def test_a_host_that_no_resolver_takes() -> None:
    assert run("get", "k", "--endpoint", "http://a..b:1", "--timeout", "0.2").exit_code == 3


@pytest.mark.parametrize("value", [None, 7, [b"a", b"b"], {"a": 1}])
def test_a_value_that_is_none(value: Any) -> None:
    with Client("127.0.0.1:1") as client, pytest.raises(TypeError):
        client.put(b"k", value)


def test_output_that_is_lost(directory: Path) -> None:
    """Status 1 of `check` would mean that a start repairs it."""
    with open("/dev/full", "w") as full:
        done = subprocess.run([sys.executable, "-m", "dengine", "check", str(directory)],
                              stdout=full, stderr=subprocess.PIPE, text=True, timeout=WAIT_S)
    assert (done.returncode, os.strerror(28) in done.stderr) == (5, True), done.stderr
    assert "Traceback" not in done.stderr

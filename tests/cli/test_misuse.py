"""Misuse of the commands gives one clear message and the right exit status, and loses no data."""

from __future__ import annotations

import io
import os
import select
import shutil
import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

import dengine
from dengine import config
from dengine.cli import kv, member
from dengine.client import Client
from dengine.errors import ConfigError, CorruptionError
from tests.cli.invoke import dengine as run
from tests.support.cluster import eventually, free_ports
from tests.support.data_directory import overwrite, populate
from tests.support.processes import WAIT_S

PAGE = 4096


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    populate(tmp_path / "data")
    return tmp_path / "data"


# ------------------------------------------------------------------------------------ directories
def test_backup_touches_no_other_files(directory: Path, tmp_path: Path) -> None:
    (tmp_path / "b.new").write_text("precious")
    assert run("backup", tmp_path, tmp_path / "b").exit_code == 1
    assert run("backup", directory, tmp_path / "b").exit_code == 0
    assert sorted(p.name for p in tmp_path.iterdir()) == ["b", "b.new", "data"]
    assert (tmp_path / "b.new").read_text() == "precious"


def test_recover_refuses_a_target_filled_during_the_prompt(
    directory: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    new = tmp_path / "new"
    monkeypatch.setattr("click.confirm", lambda *_, **__: populate(new))
    refused = run("recover", directory, new)
    assert (refused.exit_code, "is not empty" in refused.output) == (1, True)
    with dengine.open(new) as store:
        assert len(store) == 100


def test_interrupted_restore_is_detected(directory: Path, tmp_path: Path) -> None:
    """`dengine check` and startup agree."""
    (directory / "meta").unlink()
    shutil.rmtree(directory / "log")
    (directory / "snapshot" / f"{9:016x}.snap.new").write_text("")
    result = run("check", directory)
    assert (result.exit_code, "after an interrupted restore" in result.output) == (2, True)
    with pytest.raises(CorruptionError):
        dengine.open(directory)


def test_log_directory_may_be_a_symlink(directory: Path, tmp_path: Path) -> None:
    (directory / "log").rename(tmp_path / "elsewhere")
    (directory / "log").symlink_to(tmp_path / "elsewhere")
    assert run("check", directory).exit_code == 0
    with dengine.open(directory) as store:
        assert len(store) == 100


def test_recover_without_a_target_does_not_repair_meta(directory: Path) -> None:
    overwrite(directory / "meta", PAGE + 20, b"\xff")
    before = (directory / "meta").read_bytes()
    assert run("recover", directory).exit_code == 0
    assert (directory / "meta").read_bytes() == before


def test_repair_keeps_a_copy_of_the_damaged_segment(directory: Path) -> None:
    """The copy includes the records after the damage, which the log will overwrite."""
    segment = directory / "log" / f"{1:016x}.seg"
    overwrite(segment, 3 * PAGE + 500, b"\xff")
    damaged = segment.read_bytes()
    assert run("repair", directory, "--yes").exit_code == 0
    assert segment.with_suffix(".seg.corrupt").read_bytes() == damaged


def test_rejoin_keeps_a_hard_state_of_a_newer_format(directory: Path, tmp_path: Path) -> None:
    for slot in (0, PAGE):
        overwrite(directory / "meta", slot + 8, b"\x63")
    before = (directory / "meta").read_bytes()
    file = tmp_path / "n1.toml"
    file.write_text(
        f'[cluster]\nnode_id = 1\ndb_root_dir = "{directory}"\n'
        'initial_cluster = [{ id = 1, address = "127.0.0.1:9081" }]\n'
    )
    refused = run(
        "rejoin", directory, "--config-path", file, "--health", f"127.0.0.1:{free_ports(1)[0]}"
    )
    assert (refused.exit_code, "newer format" in refused.output) == (1, True)
    assert (directory / "meta").read_bytes() == before


# ----------------------------------------------------------------------------------- configuration
def test_environment_values_may_be_quoted(tmp_path: Path) -> None:
    file = tmp_path / "n1.toml"
    file.write_text(
        '[cluster]\nnode_id = 1\ndb_root_dir = "here"\n'
        'initial_cluster = [{ id = 1, address = "127.0.0.1:9081" }]\n'
    )
    for value in ("/there", '"/there"', "'/there'"):
        got = config.load(file, environ={"DENGINE__CLUSTER__DB_ROOT_DIR": value})
        assert str(got.cluster.db_root_dir) == "/there"


@pytest.mark.parametrize("text", ["a = " + "[" * 5000, "a = " + "9" * 5000])
def test_toml_beyond_the_limits_of_the_parser_is_refused(text: str) -> None:
    with pytest.raises(ConfigError, match=r"n1.toml: invalid TOML"):
        config.loads(text, "n1.toml")


def test_overlong_configuration_path_is_refused() -> None:
    with pytest.raises(ConfigError, match="too long"):
        config.load("n" * 300, environ={})


# ------------------------------------------------------------------------------------------ network
@pytest.mark.long
def test_ctrl_c_during_a_write_reports_an_unknown_outcome() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent.settimeout(WAIT_S)
        command = [
            sys.executable,
            "-m",
            "dengine",
            "put",
            "k",
            "v",
            "--timeout",
            "60",
            "--endpoint",
            f"http://127.0.0.1:{silent.getsockname()[1]}",
        ]
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as put:
            connection, _ = silent.accept()
            with connection:
                connection.recv(1)
                put.send_signal(signal.SIGINT)
                _, stderr = put.communicate(timeout=WAIT_S)
    assert (put.returncode, "may or may not be applied" in stderr) == (4, True)


@pytest.mark.long
def test_status_reports_a_non_http_port_as_down() -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        command = [
            sys.executable,
            "-m",
            "dengine",
            "status",
            "--health",
            f"127.0.0.1:{other.getsockname()[1]}",
        ]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as status:
            other.settimeout(WAIT_S)
            connection, _ = other.accept()
            with connection:
                connection.recv(1)
                connection.sendall(b"220 mail.example.com\r\n")
            out, _ = status.communicate(timeout=WAIT_S)
    assert "down" in out


def test_invalid_host_name_is_reported_as_unavailable() -> None:
    assert run("get", "k", "--endpoint", "http://a..b:1", "--timeout", "0.2").exit_code == 3


@pytest.mark.parametrize("value", [None, 7, [b"a", b"b"], {"a": 1}])
def test_value_of_the_wrong_type_is_refused(value: Any) -> None:
    with Client("127.0.0.1:1") as client, pytest.raises(TypeError):
        client.put(b"k", value)


@pytest.mark.long
def test_check_with_unwritable_output_exits_with_status_5(directory: Path) -> None:
    """Status 1 would mean that the directory is repairable."""
    with open("/dev/full", "w") as full:
        done = subprocess.run(
            [sys.executable, "-m", "dengine", "check", str(directory)],
            stdout=full,
            stderr=subprocess.PIPE,
            text=True,
            timeout=WAIT_S,
        )
    assert (done.returncode, os.strerror(28) in done.stderr) == (5, True), done.stderr
    assert "Traceback" not in done.stderr


def test_value_from_a_non_blocking_pipe_is_read_whole(monkeypatch: pytest.MonkeyPatch) -> None:
    def produce() -> None:
        with open(writer, "wb", buffering=0) as pipe:
            pipe.write(b"first ")
            eventually("a read", lambda: not select.select([reader], [], [], 0)[0], WAIT_S)
            pipe.write(b"second")

    reader, writer = os.pipe()
    os.set_blocking(reader, False)
    with open(reader) as stdin, ThreadPoolExecutor() as pool:
        monkeypatch.setattr(sys, "stdin", stdin)
        pool.submit(produce)
        assert kv.standard_input() == b"first second"


@pytest.mark.parametrize("step", ["open_response", "members"])
def test_interrupted_membership_change_has_an_unknown_outcome(
    monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    def interrupt(*_: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(member, "leader", lambda *_: "http://127.0.0.1")
    monkeypatch.setattr(member, "open_response", lambda *_: io.BytesIO())
    monkeypatch.setattr(member, step, interrupt)
    assert "may still take effect" in run("member", "promote", 2, status=4).output

"""The command line, against a fake node in this process."""

import json
import os
import signal
import socket
import subprocess
import sys
import threading
import time
import types
from pathlib import Path

import click
import pytest
from click.testing import Result

from dengine import errors
from dengine._core.http.response import Problem
from dengine._system import logs
from dengine.cli import kv, root
from dengine.client._connection import RAFT
from dengine.config import _schema
from dengine.version import VERSION
from tests.cli.invoke import dengine
from tests.sim.problems import problem
from tests.support.cluster import free_ports
from tests.support.fake_node import Handler, Peer, drop, hang

ROOT = Path(__file__).resolve().parents[2]
NODES = [str(ROOT / f"config/n{n}") for n in (1, 2, 3)]


# ----------------------------------------------------------------------------------------- commands
def test_put_get_and_delete(peer):
    at = ("--endpoint", peer.url)
    assert dengine("put", "k", "v", *at).output == "1\n"
    assert dengine("put", "k", "-", *at, input=b"\x00\xff").output == "2\n"
    assert dengine("get", "k", "--consistency", "lease", *at).stdout_bytes == b"\x00\xff"
    assert dengine("delete", "k", *at).exit_code == 0
    missing = dengine("get", "k", *at)
    assert (missing.exit_code, missing.stdout) == (1, "")
    assert "no such key" in missing.stderr
    assert dengine("delete", "k", *at).exit_code == 1
    assert dengine("put", "k", "v", "--if-match", "7", *at).exit_code == 1
    assert dengine("put", "k", "v", env={"DENGINE_ENDPOINT": peer.url}).exit_code == 0


def test_exit_statuses(peer, closed):
    assert dengine("put", "k").exit_code == 2
    assert dengine("put", "k", "v", "--endpoint", "nonsense://").exit_code == 2
    soon = ("--timeout", "0.2")
    assert dengine("put", "k", "v", "--endpoint", closed, *soon).exit_code == 3
    assert dengine("get", "k", "--endpoint", closed, *soon).exit_code == 3
    peer.fail = drop
    unknown = dengine("put", "k", "v", "--endpoint", peer.url, *soon)
    assert unknown.exit_code == 4
    assert "may or may not be applied" in unknown.stderr
    assert all(f"  {n}  " in dengine("--help").output for n in range(6))


@pytest.mark.parametrize(
    "text", ["-5", "-0.5e3", "-hello world", "-----BEGIN KEY-----\nMII", "-=", "--5"]
)
def test_keys_and_values_may_begin_with_a_dash(peer, text):
    at = ("--endpoint", peer.url)
    assert dengine("put", text, text, *at).exit_code == 0
    assert dengine("get", *at, text).stdout == text
    assert dengine("delete", text, "--timeout=3", *at).exit_code == 0
    assert dengine("put", *at, "--if-none-match", "--", "--endpoint", "--").exit_code == 0
    assert dengine("put", *at, "--if-none-match", "--if-match", "1", "k", "v").exit_code == 2
    assert peer.store == {b"--endpoint": (b"--", 3)}


def test_unknown_option_is_not_taken_for_a_value(peer):
    """The error explains how to pass a value that looks like an option."""
    for word in ("--quickly", "-x"):
        refused = dengine("put", "k", word, "--endpoint", peer.url)
        assert refused.exit_code == 2
        assert "put -- before it" in refused.stderr
    assert "--if-match" in dengine("put", "k", "v", "--if-mach", "3").stderr
    assert not peer.requests


@pytest.mark.parametrize(
    "command",
    [
        ("get", "k"),
        ("put", "k", "v"),
        ("snapshot",),
        ("backup", "a:1", "b"),
        ("transfer",),
        ("member", "list"),
    ],
    ids=" ".join,
)
def test_timeout_must_be_a_positive_number(command):
    for wrong in ("nan", "0", "-1", "5s"):
        refused = dengine(*command, "--timeout", wrong)
        assert refused.exit_code == 2
        assert "--timeout" in refused.stderr


@pytest.mark.parametrize(
    ("words", "suggestion"),
    [
        (("set", "k", "v"), "put"),
        (("rm", "k"), "delete"),
        (("start",), "serve"),
        (("gte", "k"), "get"),
        (("member", "rm", "4"), "remove"),
        (("member", "lst"), "list"),
    ],
)
def test_unknown_command_gets_a_suggestion(words, suggestion):
    refused = dengine(*words)
    assert (refused.exit_code, f"Did you mean '{suggestion}'?" in refused.stderr) == (2, True)


def test_commands_ignore_case_and_similar_keys_are_suggested(peer):
    assert dengine("PUT", "greeting", "hello", "--Endpoint", peer.url).exit_code == 0
    for command in ("get", "delete"):
        for key in ("Greeting", " greeting"):
            missing = dengine(command, key, "--endpoint", peer.url)
            assert (missing.exit_code, missing.stdout) == (1, "")
            assert missing.stderr.endswith("in case\n" if key == "Greeting" else "in whitespace\n")
    missing = dengine("get", "\x1b[2J/other", "--endpoint", peer.url)
    assert missing.stderr == "dengine: no such key: '\\x1b[2J/…'\n"


@pytest.mark.long
def test_slow_request_prints_a_notice_on_a_terminal(closed, capsys, monkeypatch):
    monkeypatch.setattr(kv, "SLOW_S", 0.0)
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True, raising=False)
    with kv.open_client(closed, 0.3) as client, pytest.raises(errors.UnavailableError):
        client.get("k")
    assert f"no response yet from {closed}; retrying for up to 0.3 s" in capsys.readouterr().err


# -------------------------------------------------------------------------------- unwritable output
def run(*arguments: str, **streams: object) -> "subprocess.CompletedProcess[bytes]":
    return subprocess.run(
        [sys.executable, "-m", "dengine", *arguments],
        cwd=ROOT,
        env=os.environ | {"PYTHONUNBUFFERED": ""},  # a buffer is flushed again at exit
        timeout=20,
        **{"stderr": subprocess.PIPE, **streams},
    )


@pytest.mark.long
def test_unwritable_output_exits_with_status_5(peer):
    """Not 1 (no such key) or 4 (outcome unknown). An unwritable stderr changes no status."""
    at = ("--endpoint", peer.url)
    reader, writer = os.pipe()
    os.close(reader)
    with open("/dev/full", "wb") as full, os.fdopen(writer, "wb") as pipe:
        for command in (("put", "k", "v", *at), ("get", "k", *at), ("--help",)):
            lost = run(*command, stdout=full)
            assert (lost.returncode, lost.stderr.count(b"\n")) == (5, 1), lost.stderr
            assert b"No space left" in lost.stderr
            quiet = run(*command, stdout=pipe)
            assert (quiet.returncode, quiet.stderr) == (5, b"")
        closed = run("get", "k", *at, preexec_fn=lambda: os.close(1))
        assert (closed.returncode, b"is closed" in closed.stderr) == (5, True)
        assert run("get", "none", *at, stderr=full).returncode == 1
        assert run("put", "k", "v", "--endpoint", "tcp://a", stderr=full).returncode == 2
    assert peer.revision == 2


def test_interrupted_read_exits_with_status_130(peer):
    requested = threading.Event()
    peer.fail = lambda h: requested.set() or hang(h)
    command = [sys.executable, "-m", "dengine", "get", "k", "--endpoint", peer.url]
    with subprocess.Popen(command, cwd=ROOT, stderr=subprocess.PIPE, text=True) as reading:
        assert requested.wait(20)
        reading.send_signal(signal.SIGINT)
        _, stderr = reading.communicate(timeout=20)
    assert (reading.returncode, stderr) == (130, "dengine: interrupted\n")


# ------------------------------------------------------------------------------------- health ports
def test_path_in_an_error_is_not_mistaken_for_the_http_port(peer):
    peer.fail = lambda h: h.problem(507, "no_space", detail="The disk of /srv/kv is full.") or True
    assert "/srv/kv is full" in dengine("snapshot", "--health", peer.url, status=3).stderr


def test_wrong_health_port_is_identified(peer, closed):
    """The error says which port was given and which one to use."""
    snapshot = ("snapshot", "--timeout", "5", "--health")
    refused = dengine(*snapshot, closed)
    assert refused.exit_code == 3
    assert f"{closed}: Connection refused; specify the health port" in refused.stderr
    peer.fail = lambda h: h.wfile.write(problem(Problem.NOT_FOUND)) and drop(h)
    refused = dengine(*snapshot, f"{peer.url}/health")
    assert refused.exit_code == 1
    assert f"{peer.url} is the HTTP port of a node; use its health port" in refused.stderr
    peer.fail = lambda h: h.wfile.write(b"\x50\0\0" + RAFT) and drop(h)
    assert "is the Raft port of a node" in dengine(*snapshot, peer.url).stderr
    for status, body in ((200, b"<html>"), (200, b"{}"), (404, b"<html>")):
        peer.fail = lambda h, s=status, b=body: h.answer(s, b) or True
        result = dengine(*snapshot, peer.url)
        assert result.exit_code in (1, 3)
        assert "dengine node" in result.stderr
        assert "<html>" not in result.stderr


def test_transfer_queries_every_node_for_the_leader(peer, closed):
    peer.health = {"role": "follower", "node_id": 2}
    result = dengine("transfer", "--health", f"{peer.url}, {closed}")
    assert result.exit_code == 3
    assert f"({peer.url}: follower, no response from {closed}: Connection refused)" in result.stderr


@pytest.mark.parametrize(
    "address", ["10.0.0.1:9081", "n1.dengine.production.svc.cluster.local:9081"]
)
def test_member_list_does_not_truncate_addresses(peer, address):
    """The table fits in 80 columns unless the addresses are too long."""
    row = {
        "id": 1,
        "address": address,
        "role": "learner",
        "promoting": True,
        "connected": True,
        "match": 10**9,
    }
    peer.health = {"role": "leader", "node_id": 1}
    peer.fail = lambda h: (
        h.path == "/admin/members" and (h.answer(200, json.dumps([row] * 3).encode()) or True)
    )
    head, *rows = dengine("member", "list", "--health", peer.url).output.splitlines()
    assert len(rows) == 3
    assert all(address in line and "learner, being promoted" in line for line in rows)
    assert len(head) <= 80 or len(address) > 30


def test_status(peer, closed):
    peer.health = {"node_id": 2, "role": "leader", "term": 3, "commit": 10, "applied": 7,
                   "recovering": False, "ready": True}  # fmt: skip
    table = dengine("status", "--health", f"{peer.url},{closed}", env={"COLUMNS": "200"})
    assert table.exit_code == 0
    for word in ("leader", "10", "ready", "down: Connection refused"):
        assert word in table.output
    nodes = json.loads(dengine("status", "--health", peer.url + "/", "--json").output)
    assert [(n["node"], n["role"], n["term"], n["lag"], n["health"]) for n in nodes] == [
        (2, "leader", 3, 3, "ready")]  # fmt: skip
    assert dengine("status", "--health", closed).exit_code == 3


def test_status_watch(peer, closed, monkeypatch):
    """The table is redrawn on every poll, with rates and the latest events, until Ctrl-C."""
    state = {
        "node_id": 2,
        "role": "leader",
        "term": 3,
        "commit": 10,
        "applied": 10,
        "ready": True,
        "lease_ms": 412,
        "counters": {"writes_waiting": 6},
    }
    events = [
        {"at": 1.0, "what": "follower in term 3, node 1 leads"},
        {"at": 2.0, "what": "leader in term 3, node 2 leads"},
    ]
    peer.overview = {**state, "members": [], "events": events}
    sleeps = []

    def sleep(seconds: float) -> None:
        sleeps.append(seconds)
        if len(sleeps) == 1:
            peer.overview |= {"commit": 30, "ready": False}
        else:
            raise KeyboardInterrupt

    monkeypatch.setattr(time, "sleep", sleep)
    health = f"{peer.url},{closed}"
    watched = dengine(
        "status", "--watch", "--interval", "0.5", "--health", health, env={"COLUMNS": "200"}
    )
    assert watched.exit_code == 0
    assert sleeps == [0.5, 0.5]
    assert watched.output.count("per s") == 2, "a pipe gets every sample"
    for word in ("412", "leader in term 3", "node 2: not ready", "down: Connection refused"):
        assert word in watched.output, watched.output
    sleeps.clear()
    lines = dengine("status", "--watch", "--json", "--health", health).output.splitlines()
    assert [json.loads(line)[0]["commit"] for line in lines] == [30, 30]


def test_config_check(tmp_path):
    assert "node 1 of 3, MemFirst, LeaseRead" in dengine("config", "check", NODES[0]).output
    (tmp_path / "bad.toml").write_text("[http]\nprot = 1")
    bad = dengine("config", "check", str(tmp_path / "bad.toml"))
    assert bad.exit_code == 2
    assert bad.stderr.count("\n") == 1
    assert "did you mean http.port?" in bad.stderr


def test_config_check_says_that_a_longer_retention_lowers_the_write_rate(monkeypatch):
    assert "writes per second" not in dengine("config", "check", NODES[0]).stderr
    monkeypatch.setenv("DENGINE__HTTP__IDEMPOTENCY_RETENTION_MS", "600000")
    assert "allow 22,369 writes per second" in dengine("config", "check", NODES[0]).stderr


def test_version():
    assert dengine("--version").output == dengine("version").output == f"dengine {VERSION}\n"


# ------------------------------------------------------------------------------ serve, cluster
@pytest.fixture
def server(monkeypatch):
    """Replace dengine._server.service with a stub, and remove the log handler afterwards."""
    module = types.ModuleType("dengine._server.service")
    module.calls = []
    module.run = lambda config, level: module.calls.append((config, level)) or 7
    monkeypatch.setitem(sys.modules, "dengine._server.service", module)
    monkeypatch.setattr("dengine._server.service", module, raising=False)
    yield module
    logs.logging.getLogger("dengine").removeHandler(logs.server_handler())


def test_serve_passes_on_configuration_and_log_level(server):
    http, health, raft = free_ports(3)
    result = dengine(
        "serve", "--config-path", NODES[1], "--port", str(http), "--health-port", str(health),
        "--listen-address", f"127.0.0.2:{raft}", "--db-root-dir", "elsewhere",
        "--log-level", "debug")  # fmt: skip
    assert result.exit_code == 7, result.output
    ((config, level),) = server.calls
    assert level == "debug"
    assert (config.http.port, config.http.health_port) == (http, health)
    assert config.cluster.listen_address == f"127.0.0.2:{raft}"
    assert config.cluster.db_root_dir == "elsewhere"
    assert logs.FORMATTER.node == config.cluster.node_id == 2


def test_serve_has_every_flag_in_the_schema():
    flags = {f.extra("flag") for f in _schema.FIELDS.values()} - {""}
    serve = root.get_command(click.Context(root), "serve")
    assert serve is not None
    assert flags <= {o for p in serve.params if isinstance(p, click.Option) for o in p.opts}


@pytest.mark.parametrize("command", ["serve", "cluster"])
def test_port_in_use_is_reported_with_its_setting_and_flag(server, command, monkeypatch):
    http, health, raft = free_ports(3)
    monkeypatch.setenv("DENGINE__CLUSTER__LISTEN_ADDRESS", f"127.0.0.2:{raft}")
    monkeypatch.setenv("DENGINE__HTTP__HEALTH_PORT", str(health))
    monkeypatch.setenv("DENGINE__HTTP__PORT", str(http))
    option = {"serve": "--config-path", "cluster": "--config"}[command]
    with socket.create_server(("127.0.0.1", http)):
        result = dengine(command, option, NODES[0])
    assert result.exit_code == 2
    for word in (f"port {http}", "already in use", "http.port of node 1", "--port"):
        assert word in result.stderr
    assert not server.calls


def test_unknown_log_level(server):
    result = dengine("serve", "--config-path", NODES[0], env={"DENGINE_LOG": "loud"})
    assert result.exit_code == 2
    assert "loud" in result.stderr


SERVER = """
import signal, socket, sys, types

def run(config, level):
    if config.cluster.node_id == {failing}:
        return 5
    with socket.create_server((config.http.host, config.http.health_port)):
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
        print("ready", flush=True)
        while True:
            signal.pause()

import dengine._server
dengine._server.service = sys.modules["dengine._server.service"] = types.SimpleNamespace(run=run)
"""


def start_cluster(tmp_path: Path, failing: int) -> subprocess.Popen[str]:
    """Start `dengine cluster` with three nodes that run the SERVER stub."""
    ports = free_ports(9)
    (tmp_path / "sitecustomize.py").write_text(SERVER.format(failing=failing))
    members = ", ".join(f'{{ id = {n}, address = "127.0.0.1:{ports[n]}" }}' for n in range(1, 4))
    files = []
    for n in range(1, 4):
        file = tmp_path / f"n{n}.toml"
        file.write_text(
            f'[cluster]\nnode_id = {n}\ndb_root_dir = "db"\ninitial_cluster = [{members}]\n'
            f"[http]\nport = {ports[n + 3]}\nhealth_port = {ports[(n + 6) % 9]}\n"
        )
        files += ["--config", str(file)]
    return subprocess.Popen(
        [sys.executable, "-m", "dengine", "cluster", *files],
        text=True,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        env={"PYTHONPATH": f"{tmp_path}:{ROOT}", "PATH": "/usr/bin:/bin"},
    )


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.long
def test_cluster_stops_all_on_a_signal(tmp_path, number):
    before = signal.signal(signal.SIGINT, signal.SIG_IGN)  # as for a script's background job
    try:
        process = start_cluster(tmp_path, failing=0)
    finally:
        signal.signal(signal.SIGINT, before)
    with process:
        lines: list[str] = []
        while sum("ready" in line for line in lines) < 3:
            line = process.stdout.readline()
            assert line, lines
            lines.append(line)
        process.send_signal(number)
        rest = process.stdout.read()  # returns when all children have exited
        assert process.wait() == 0, rest
    assert {line.split()[0] for line in lines} == {"[Node1]", "[Node2]", "[Node3]"}
    assert rest.count("exited: status 0") == 3


@pytest.mark.long
def test_cluster_outlives_its_terminal_under_nohup(tmp_path):
    before = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        process = start_cluster(tmp_path, failing=0)
    finally:
        signal.signal(signal.SIGHUP, before)
    with process:
        assert "ready" in process.stdout.readline()
        status = Path(f"/proc/{process.pid}/status").read_text()
        ignored = int(status.partition("SigIgn:")[2].split()[0], 16)
        assert ignored & 1 << signal.SIGHUP - 1
        process.terminate()
        process.stdout.read()


@pytest.mark.long
def test_cluster_exits_when_a_node_fails_to_start(tmp_path):
    with start_cluster(tmp_path, failing=2) as process:
        output = process.stdout.read()
        assert process.wait() == 1
    assert "[Node2] exited: status 5" in output
    assert output.count("exited: ") == 3


# ------------------------------------------------------------------------------ members
def add_member(peer: Peer, *more: str) -> Result:
    peer.health = {"role": "leader", "node_id": 1}
    return dengine("member", "add", "4", "127.0.0.1:9084", "--health", peer.url, *more)


@pytest.mark.parametrize("fail", [
    drop, lambda h: h.problem(504, "outcome_unknown") or True,
], ids=["no response", "unknown"])  # fmt: skip
def test_membership_change_with_unknown_outcome_is_not_retried(peer, fail):
    peer.fail = lambda h: h.command == "POST" and fail(h)
    assert add_member(peer).exit_code == 4
    assert len([line for line in peer.requests if line.startswith("POST")]) == 1


def test_membership_change_is_retried_while_unavailable(peer):
    def later(handler: Handler) -> bool:
        if handler.command != "POST":
            return False
        busy = not any(line.startswith("POST") for line in peer.requests[:-1])
        handler.problem(503, "unavailable") if busy else handler.answer(200, b"{}")
        return True

    peer.fail = later
    assert add_member(peer).exit_code == 0
    assert len([line for line in peer.requests if line.startswith("POST")]) == 2


# ------------------------------------------------------------------------------------------ logging
def test_log_line_has_time_level_node_and_term():
    record = logs.logging.LogRecord("dengine", 30, "", 0, "lost %s\nagain", ("x",), None)
    lines = logs.LineFormatter()
    lines.node, lines.term = 2, 7
    at, level, node, term, *text = lines.format(record).split()
    assert len(at) == len("2025-01-01T00:00:00.000")
    assert (level, node, term, " ".join(text)) == ("WARNING", "node=2", "term=7", "lost x\\nagain")


def test_log_line_escapes_control_characters():
    record = logs.logging.LogRecord("dengine", 30, "", 0, "\x1b[2J\r\x9bé", (), None)
    assert logs.LineFormatter().format(record).endswith(r" \x1b[2J\r\x9bé")


def test_cluster_refuses_duplicate_node_ids():
    result = dengine("cluster", "--config", NODES[0], "--config", NODES[0])
    assert result.exit_code == 2
    assert "duplicate node_id" in result.stderr


def test_accepted_promotion_is_not_reported_as_rejected(peer):
    def respond(handler):
        if handler.path == "/admin/members":  # the token was revoked meanwhile
            handler.problem(401, "unauthorized")
        else:
            handler.answer(200, b'{"role": "leader"}')
        return True

    peer.fail = respond
    done = dengine("member", "promote", 2, "--health", peer.url, status=4)
    assert "the change was accepted" in done.stderr

"""`dengine export` and `dengine import`, against real nodes and directories."""

import bz2
import codecs
import gzip
import json
import lzma
import os
import pty
import re
import resource
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

import dengine as library
from dengine.cli.exporting import to_ascii
from tests.cli.invoke import dengine
from tests.contract.bank import Bank
from tests.support.cluster import ROOT, START_S, Cluster, eventually
from tests.support.proxies import proxy_process
from tests.support.requirements import needs_program

MIB = 1 << 20
DATA = {
    b"text": 'é\n\u2028\U0001f600 "\\n\\"\0\x7f\\'.encode(),
    b"\xff\0": bytes(range(256)),
    b"empty": b"",
    b'{"revision"': b'\n{"revision":1}',
    b"k" * 4096: bytes(MIB),
    b"large": b"\xff" * MIB,
    b"not/lock@0000000000000001": b"an ordinary key",
}
FIRST = b'{"key": "a", "value": "1"}\n'
MANY = 30_000  # keys of about 1 kB: more than pipes and sockets buffer


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with Cluster(tmp_path_factory.mktemp("node"), 1) as cluster:
        yield url(cluster)


@pytest.fixture
def db(node: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[library.Client]:
    """A client of the empty node, which the commands use by default."""
    monkeypatch.setenv("DENGINE_ENDPOINT", node)
    with library.Client(node) as client:
        client.delete_range(start=b"\0")
        yield client


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "keys.jsonl"


def url(cluster: Cluster) -> str:
    return f"http://127.0.0.1:{cluster.nodes[1].http}"


def spawn(*arguments: object, **options: Any) -> subprocess.Popen[bytes]:
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    command = [sys.executable, "-m", "dengine", *map(str, arguments)]
    return subprocess.Popen(command, cwd=ROOT, **pipes | options)


def lines(count: int, value_bytes: int = 1000) -> bytes:
    value = b"v" * value_bytes
    return b"".join(b'{"key":"%06d","value":"%b"}\n' % (n, value) for n in range(count))


def fill(file: Path, *options: object) -> None:
    file.write_bytes(lines(MANY))
    dengine("import", file, *options, status=0)


def written(stderr: bytes) -> int:
    return int(re.findall(rb"(\d+) keys were written", stderr)[0])


# -------------------------------------------------------------------------------------- round trips
def test_round_trip_through_a_node(db: library.Client, file: Path) -> None:
    for key, value in DATA.items():
        db.put(key, value)
    db.put("code", "4711", ttl=600)
    with db.lock("job"), db.lease(ttl=300) as lease:
        db.put("worker", "busy", lease=lease)
        file.write_bytes(dengine("export", status=0).stdout_bytes)
    assert file.read_bytes().isascii()
    db.delete_range(start=b"\0")
    for _ in range(2):
        assert dengine("import", file, status=0).output == "9 keys were written\n"
        assert dict(db.items()) == DATA | {b"code": b"4711", b"worker": b"busy"}
    assert 500 < db.item("code").remaining <= 601
    assert 200 < db.item("worker").remaining <= 301
    assert db.item("text").remaining is None


def test_format(db: library.Client) -> None:
    db.put("a/1", "é")
    db.put(b"a/\xff", b"\xfe")
    db.put("b", "")
    assert dengine("export", "a/", status=0).output == (
        '{"key":"a/1","value":"\\u00e9"}\n{"key_base64":"YS//","value_base64":"/g=="}\n'
    )
    assert dengine("export", "none", status=0).output == ""


@pytest.mark.long
@given(st.lists(st.text() | st.text('\\"n\n\0éu')))
def test_escaping_keeps_the_text(texts: list[str]) -> None:
    escaped = to_ascii("".join(json.dumps(t, ensure_ascii=False) + "\n" for t in texts).encode())
    assert [json.loads(line) for line in escaped.decode("ascii").splitlines()] == texts


@pytest.mark.parametrize("shared", [False, True], ids=["closed", "shared"])
@pytest.mark.long
def test_round_trip_through_directories(tmp_path: Path, file: Path, shared: bool) -> None:
    old, new, data = tmp_path / "old", tmp_path / "new", DATA | {b"larger": b"\xfe" * 16 * MIB}
    with library.open(old) as store, library.open(new):
        store.update(data)
        store.put("code", "4711", ttl=600)
    with ExitStack() as stack:
        for path in (old, new) if shared else ():
            stack.enter_context(library.connect(path))
        file.write_bytes(dengine("export", "--dir", old, status=0).stdout_bytes)
        dengine("import", file, "--dir", new, status=0)
    with library.open(new) as store:
        assert dict(store) == data | {b"code": b"4711"}
        assert 500 < store.item("code").remaining <= 601


@pytest.mark.parametrize("name", ["empty", "missing", "missing/"])
@pytest.mark.long
def test_import_creates_a_store(
    tmp_path: Path, file: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    monkeypatch.chdir(tmp_path)
    os.mkdir("empty")
    file.write_bytes(FIRST)
    for notice in f"dengine: created a new store in {name}\n", "":
        done = dengine("import", file, "--dir", name, status=0)
        assert (done.stdout, done.stderr) == ("1 key was written\n", notice)
    with library.open(name) as store:
        assert dict(store) == {b"a": b"1"}


def test_import_creates_no_store_by_mistake(
    tmp_path: Path, file: Path, closed: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    file.write_bytes(FIRST)
    os.symlink("unmounted", "link")
    os.makedirs("node/log")
    before = {*tmp_path.rglob("*")}
    for path in "", ".", "typo/new", "link", "node", "node/log", file, file / "new":
        dengine("import", file, "--dir", path, status=1)
    assert "typo: no such directory; create" in dengine("import", file, "--dir", "typo/new").stderr
    dengine("import", "typo.jsonl", "--dir", "new", status=2)
    dengine("import", file, "--dir", "new", "--endpoint", closed, status=2)
    assert {*tmp_path.rglob("*")} == before


@needs_program("nginx")
@pytest.mark.long
def test_single_key_that_nginx_refuses_in_a_url(tmp_path: Path, file: Path) -> None:
    with Cluster(tmp_path, 3) as cluster, library.Client(url(cluster)) as db:
        nodes = cluster.nodes.values()
        ports = [*(node.http for node in nodes), *(node.health for node in nodes)]
        with proxy_process("nginx", ports, tmp_path) as (front, _):
            for key, ttl in ("a\0", None), ("b\0", 600), ("../../c", None), ("é" * 2048, None):
                file.write_text(json.dumps({"key": key, "value": "v" * MIB, "ttl": ttl}))
                dengine("import", file, "--endpoint", f"127.0.0.1:{front}", status=0)
                assert db.get_many([key]) == [b"v" * MIB]


@pytest.mark.long
def test_value_that_fits_only_in_a_put(tmp_path: Path, file: Path) -> None:
    file.write_text(json.dumps({"key": "a", "value": "\0" * MIB}))
    with Cluster(tmp_path, 1, settings={"http.max_body_bytes": MIB + 100_000}) as cluster:
        dengine("import", file, "--endpoint", url(cluster), status=0)


def test_export_warns_of_a_path_in_place_of_a_prefix(db: library.Client, file: Path) -> None:
    file.touch()
    for path in file, file.parent:
        done = dengine("export", path, status=0)
        assert (done.stdout, "warning: no key starts with" in done.stderr) == ("", True)
    assert dengine("export", status=0).stderr == ""
    db.put(str(file), "")
    assert dengine("export", file, status=0).stderr == ""


@pytest.mark.long
def test_export_omits_state_machines_only_on_request(tmp_path: Path) -> None:
    def check() -> None:
        for no_prefix in [], [""]:
            refused = dengine("export", *no_prefix, "--dir", tmp_path, status=2)
            assert (refused.stdout, "--keys-only" in refused.stderr) == ("", True)
        for choice in "--keys-only", "a":
            done = dengine("export", choice, "--dir", tmp_path, status=0)
            assert (done.stdout, done.stderr) == ('{"key":"a","value":"1"}\n', "")

    library.open(tmp_path).close()
    assert dengine("export", "--dir", tmp_path, status=0).stderr == ""
    with library.open(tmp_path, shared=True, machines={"bank": Bank}) as store:
        store.put("a", "1")
        store.machine("bank").echo({})
        check()
    check()


def test_keys_with_ttls_share_a_batch_and_the_last_line_wins(
    db: library.Client, file: Path
) -> None:
    ttls = lines(100, 1).replace(b"}", b',"ttl":60}')
    file.write_bytes(ttls + b'{"key": "000000", "value": "last", "ttl": null}')
    before = db.put("before", "")
    dengine("import", file, status=0)
    assert db.put("after", "") == before + 2
    first = db.item("000000")
    assert (first.value, first.remaining) == (b"last", None)
    assert db.item("000099").remaining > 30


# ------------------------------------------------------------------------------------ import: input
TEXT = '\n{"key": "é", "value": "\u2028\U0001f600"}\n \t\n{"value": "", "key": "b"}'
SAVED = {
    "plain": TEXT.encode(),
    "BOM and CRLF": TEXT.replace("\n", "\r\n").encode("utf-8-sig"),
    "concatenated": 2 * (TEXT.strip() + "\n").encode("utf-8-sig"),
    "PowerShell": codecs.BOM_UTF16_LE + (TEXT + "\n").replace("\n", "\r\n").encode("utf-16-le"),
    "UTF-16 BE": codecs.BOM_UTF16_BE + TEXT.encode("utf-16-be"),
    "UTF-16 without BOM": TEXT.encode("utf-16-le"),
}
EXPECTED = {"é".encode(): "\u2028\U0001f600".encode(), b"b": b""}


@pytest.mark.parametrize("name", SAVED)
def test_file_as_people_save_it(db: library.Client, file: Path, name: str) -> None:
    file.write_bytes(SAVED[name])
    dengine("import", file, status=0)
    assert dict(db.items()) == EXPECTED


def test_utf16_on_standard_input(db: library.Client) -> None:
    with spawn("import", "-") as process:
        assert process.communicate(SAVED["PowerShell"]) == (b"2 keys were written\n", b"")
    assert dict(db.items()) == EXPECTED


BAD = {
    "not JSON": (b"a\t1", "JSON is malformed"),
    "truncated": (b'{"key": "b", "value": "2"', "truncated"),
    "two objects": (FIRST.strip() * 2, "trailing characters"),
    "array": (b"[" * 100_000, "Expected `object`"),
    "unknown": (b'{"key": "b", "value": "2", "lease": 5}', "unknown field `lease`"),
    "no key": (b'{"value": "2"}', "neither `key` nor"),
    "no value": (b'{"key": "b"}', "neither `value` nor"),
    "duplicate": (b'{"key": "b", "value": "2", "k\\u0065y": "c"}', "more than one"),
    "duplicate ttl": (rb'{"key": "\\", "value": "\\", "ttl": 5, "ttl": 6}', "more than one"),
    "both": (b'{"key": "b", "value": "2", "value_base64": "Mw=="}', "more than one"),
    "number": (b'{"key": "b", "value": 2}', "Expected `str`, got `int`"),
    "null": (b'{"key": "b", "value": null}', "Expected `str`, got `null`"),
    "base64": (b'{"key": "b", "value_base64": "M!=="}', "Invalid base64"),
    "Latin-1": (b'{"key": "b", "value": "\xe9"}', "save the file as UTF-8"),
    "surrogate": (b'{"key": "b", "value": "\\udc80 and more"}', "surrogate"),
    "cut emoji": (rb'{"key": "b", "value": "\ud83d"}', "truncated"),
    "indented": (b'{\n  "key": "b",\n  "value": "2"\n}', "one JSON object on each line"),
    "backslash": (rb'{"key": "b", "value": "C:\data"}', "invalid escape"),
    "ttl as text": (b'{"key": "b", "value": "2", "ttl": "5"}', "`$.ttl`"),
    "endless ttl": (b'{"key": "b", "value": "2", "ttl": Infinity}', "invalid character (byte 34)"),
    "ttl 0": (b'{"key": "b", "value": "2", "ttl": 0}', "`$.ttl`"),
    "long ttl": (b'{"key": "b", "value": "2", "ttl": 1e12}', "100 years"),
    "empty key": (b'{"key": "", "value": "2"}', "empty"),
    "long key": (b'{"key": "%b", "value": "2"}' % (b"k" * 4097), "shorten it"),
    "large value": (b'{"key": "b", "value": "%b"}' % (b"v" * (MIB + 1)), "limits.value_bytes"),
}


@pytest.mark.parametrize("name", BAD)
def test_bad_line_ends_the_import(db: library.Client, file: Path, name: str) -> None:
    line, reason = BAD[name]
    file.write_bytes(FIRST + b"\n" + line + b'\n{"key": "z", "value": ""}\n')
    message = dengine("import", file, status=6).stderr
    assert message.startswith("dengine: line 3: ")
    assert message.endswith("; 1 key was written\n")
    assert reason in message
    assert "compressed" not in message
    assert "nothing was changed" not in message.lower()
    assert dict(db.items()) == {b"a": b"1"}


@pytest.mark.parametrize("module", [gzip, bz2, lzma])
def test_compressed_file(db: library.Client, file: Path, module: Any) -> None:
    file.write_bytes(module.compress(FIRST))
    assert "is compressed, unpack it first" in dengine("import", file, status=1).stderr


def test_endless_line(db: library.Client) -> None:
    with spawn("import", "-", bufsize=0) as process:
        sent = process.stdin.write(FIRST)
        with suppress(BrokenPipeError):
            while sent < 100 * MIB:
                sent += process.stdin.write(b"x" * MIB)
        message = process.communicate()[1]
    assert (process.returncode, sent < 10 * MIB) == (6, True)
    assert message.startswith(b"dengine: line 2: the line is too long")


# --------------------------------------------------------------------------------- import: failures
def test_unavailable_node(closed: str, file: Path) -> None:
    file.write_bytes(FIRST)
    options = "--endpoint", closed, "--timeout", 0.1
    assert "0 keys were written" in dengine("import", file, *options, status=3).stderr
    assert dengine("export", *options, status=3).stdout == ""


@pytest.mark.long
def test_interrupted_import(db: library.Client) -> None:
    with spawn("import", "-") as process:
        process.stdin.write(lines(3000))
        process.stdin.flush()
        eventually("a batch is written", db.count, START_S)
        process.send_signal(signal.SIGINT)
        message = process.stderr.read()
    unconfirmed = sum(map(int, re.findall(rb"possibly the next (\d+)", message)))
    assert process.returncode == (4 if unconfirmed else 130)
    assert db.count() - written(message) in (0, unconfirmed)


@pytest.mark.long
def test_import_into_a_frozen_node(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1) as cluster, library.Client(url(cluster)) as db:
        with spawn("import", "-", "--endpoint", url(cluster), "--timeout", 2) as process:
            process.stdin.write(lines(1000))  # one batch and a part of the next
            process.stdin.flush()
            count = eventually("a batch is written", db.count, START_S)
            cluster.nodes[1].process.send_signal(signal.SIGSTOP)
            message = process.communicate()[1]
            cluster.nodes[1].process.send_signal(signal.SIGCONT)
        assert (process.returncode, b"possibly the next" in message) == (4, True)
        assert written(message) <= count


@pytest.mark.skipif(sys.platform != "linux", reason="needs a memory limit")
@pytest.mark.long
def test_import_into_full_memory(tmp_path: Path, file: Path) -> None:
    file.write_bytes(lines(5000, 20_000))
    cluster = Cluster(tmp_path, 1, settings={"limits.memory_bytes": 100 * MIB})
    with cluster, library.Client(url(cluster)) as db:
        message = dengine("import", file, "--endpoint", url(cluster), status=4).stderr_bytes
        assert b"nothing was changed" not in message.lower()
        assert written(message) == db.count()


@pytest.mark.long
def test_import_into_a_full_disk(tmp_path: Path, file: Path) -> None:
    cluster = Cluster(tmp_path, 1, "DiskFirst")
    cluster.prelude = f"import resource as r; r.setrlimit(r.RLIMIT_FSIZE, ({3 * MIB}, -1))"
    file.write_bytes(lines(MANY))
    with cluster, library.Client(url(cluster)) as db:
        message = dengine("import", file, "--endpoint", url(cluster), status=6).stderr_bytes
        assert b"disk" in message
        assert b"nothing was changed" not in message.lower()
        assert 0 < written(message) == db.count() < MANY
        cluster.kill(1)
        cluster.prelude = ""
        cluster.start(1)
        assert db.count() == written(message)
        fill(file, "--endpoint", url(cluster))
        assert db.count() == MANY


# --------------------------------------------------------------------------------- export: failures
def assert_import_refuses(output: bytes, file: Path) -> None:
    file.write_bytes(output)
    assert "truncated" in dengine("import", file, status=6 if b"\n" in output else 1).stderr


@pytest.mark.long
def test_export_is_of_one_revision(db: library.Client, file: Path) -> None:
    """A key that is overwritten meanwhile keeps the TTL of its former lease."""
    fill(file)
    db.put("session", "old", ttl=600)
    with spawn("export") as process:
        process.stdout.readline()
        db.put("session", "new")
        db.put("the last", "")
        last = json.loads(process.stdout.readlines()[-1])
    assert (process.returncode, last["value"], last["ttl"] > 500) == (0, "old", True)


@pytest.mark.parametrize(("number", "status"), [(signal.SIGINT, 130), (signal.SIGKILL, -9)])
@pytest.mark.long
def test_interrupted_export(db: library.Client, file: Path, number: int, status: int) -> None:
    fill(file)
    with spawn("export") as process:
        output = process.stdout.read(5000)
        process.send_signal(number)
        assert process.wait(START_S) == status  # although nobody reads
        output += process.stdout.read()
        assert number == signal.SIGKILL or b"incomplete: interrupted" in process.stderr.read()
    assert_import_refuses(output, file)


@pytest.mark.long
def test_export_to_a_closed_pipe_or_a_full_disk(db: library.Client, file: Path) -> None:
    db.put("a", "v" * 5000)
    reader, writer = os.pipe()
    os.close(reader)

    def limit() -> None:
        resource.setrlimit(resource.RLIMIT_FSIZE, (1000, 1000))

    for output, reason in (
        (writer, b"Broken pipe"),
        ("/dev/full", b"No space"),
        (file, b"too large"),
    ):
        with open(output, "wb") as out, spawn("export", stdout=out, preexec_fn=limit) as process:
            message = process.communicate()[1]
        assert (process.returncode, message.count(b"\n")) == (1, 1)
        assert message.startswith(b"dengine: the export is incomplete: cannot write")
        assert reason in message
    assert_import_refuses(file.read_bytes(), file)


@pytest.mark.skipif(sys.platform != "linux", reason="needs a memory limit")
@pytest.mark.long
def test_export_lasts_until_its_old_values_hold_up_writes(
    db: library.Client, tmp_path: Path, file: Path
) -> None:
    cluster = Cluster(tmp_path, 1, settings={"limits.memory_bytes": 200 * MIB})
    cluster.prelude = "import dengine._server.http.ranges as r; r.PIN_S = 0.001"
    with cluster, library.Client(url(cluster)) as client:
        endpoint = "--endpoint", url(cluster)
        fill(file, *endpoint)
        assert dengine("export", *endpoint, status=0).stdout.count("\n") == MANY
        with spawn("export", *endpoint) as process:
            output = process.stdout.read(5000)
            client.delete_range(start=b"\0")
            for n in range(200):  # the last ones are refused
                cluster.put(1, f"large/{n}", "v" * MIB)
            output += process.stdout.read()
            message = process.stderr.read().decode()
    assert process.returncode == 3
    assert re.search("the export is incomplete: .* old revisions; export again", message)
    assert_import_refuses(output, file)


@pytest.mark.long
def test_progress_on_a_terminal(db: library.Client, file: Path) -> None:
    file.write_bytes(FIRST)
    program = "import dengine.cli.progress as p, dengine.__main__ as m; p.AFTER_S = 0; m.main()"
    for arguments, output in (["import", file], b"1 key was written\n"), (["export"], b'{"key"'):
        terminal, stderr = pty.openpty()
        with open(terminal, "rb", 0) as screen, open(stderr, "wb"):
            done = subprocess.run(
                [sys.executable, "-c", program, *arguments],
                stdout=subprocess.PIPE,
                stderr=stderr,
                env=os.environ | {"TERM": "xterm"},
            )
            assert (done.returncode, done.stdout.startswith(output)) == (0, True)
            assert arguments[0].encode() in screen.read(4096)

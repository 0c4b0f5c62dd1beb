"""`dengine list`: output format, requests, and truncated responses."""

import ast
import json
import subprocess
import sys
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dengine.cli import listing
from tests.cli.invoke import dengine
from tests.support.cluster import ROOT
from tests.support.fake_node import Handler, Peer
from tests.support.fake_streams import ITEM, stream

STORE = {b"a": b"one", b"b/1": b"", b"b/2": b"two\n", b"b/\xff": b"\x1b[2J", b"c": b"b'x'"}


@pytest.fixture
def at(peer: Peer) -> tuple[str, str]:
    """Fill the fake node with STORE, and return the options that point to it."""
    peer.store = {key: (value, 1) for key, value in STORE.items()}
    return "--endpoint", peer.url


def test_output_format(at: tuple[str, str]) -> None:
    assert dengine("list", *at).stdout_bytes.splitlines() == [
        b"a\tone",
        b"b/1\t",
        b"b/2\tb'two\\n'",
        b"b'b/\\xff'\tb'\\x1b[2J'",
        b"c\tb\"b'x'\"",
    ]
    assert dengine("list", "b/", "--keys", *at).output == "b/1\nb/2\nb'b/\\xff'\n"
    assert dengine("list", "--count", *at).output == "5\n"
    for nothing in (("none",), ("--limit", "0")):
        empty = dengine("list", *nothing, *at)
        assert (empty.exit_code, empty.output) == (0, "")


def test_options_become_query_parameters(at: tuple[str, str], peer: Peer) -> None:
    options = ("--start", "b/1", "--end=b/\udcff", "--limit", "3", "--reverse")
    assert dengine("list", "b/", *options, "--keys", *at).output == "b/2\nb/1\n"
    assert dengine("list", "b/", *options, "--count", "--consistency", "lease", *at).output == "2\n"
    query = "GET /kv?prefix=b%2F&start=b%2F1&end=b%2F%FF&limit=3&reverse=1"
    assert peer.requests == [f"{query}&keys=1", f"{query}&consistency=lease&count=1"]


@given(st.binary() | st.text().map(str.encode))
@pytest.mark.long
def test_escaping_is_reversible(data: bytes) -> None:
    text = listing.escape(data).decode()
    assert text.isprintable(), "it must not contain tabs or newlines"
    assert (ast.literal_eval(text) if text.startswith(listing.LITERALS) else text.encode()) == data


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (("--keys", "--count"), "are mutually exclusive"),
        (("b/", "--start", "c"), "The range is empty"),
        (("--start", "b", "--end", "a", "--reverse"), "--start is the lower bound"),
        (("--limit", "-1"), "--limit"),
    ],
    ids=["keys and count", "prefix", "bounds", "limit"],
)
def test_invalid_options_are_explained(
    at: tuple[str, str], peer: Peer, options: tuple[str, ...], message: str
) -> None:
    refused = dengine("list", *options, *at)
    assert (refused.exit_code, refused.stdout) == (2, "")
    assert message in " ".join(refused.stderr.split())
    assert not peer.requests


def test_unreachable_node_and_rejected_request(peer: Peer, closed: str) -> None:
    assert dengine("list", "--endpoint", closed, "--timeout", "0.2").exit_code == 3
    peer.fail = lambda h: h.problem(400, "bad_query") or True
    refused = dengine("list", "--endpoint", peer.url)
    assert (refused.exit_code, refused.stdout) == (1, "")
    assert "is bad_query" in refused.stderr


LATE = {"revision": 1, "next": "k2", "code": "too_slow", "detail": "The time is over. Go on."}


@pytest.mark.parametrize(
    ("lines", "options", "printed", "message"),
    [
        ([ITEM], (), "k\tv\n", "the last key received was k: pass it as --start to resume"),
        (
            [ITEM],
            ("--reverse",),
            "k\tv\n",
            "the last key received was k: pass it as --end to resume",
        ),
        ([ITEM, LATE], ("--keys",), "k\n", "The time is over; the last key received was k"),
        ([], (), "", "nothing was printed, retry the command"),
    ],
    ids=["forward", "reverse", "too slow", "nothing"],
)
def test_truncated_response_explains_how_to_resume(
    peer: Peer, lines: list[object], options: tuple[str, ...], printed: str, message: str
) -> None:
    peer.fail = lambda h: stream(h, *lines)
    cut = dengine("list", *options, "--endpoint", peer.url)
    assert (cut.exit_code, cut.stdout, cut.stderr.count("\n")) == (3, printed, 1)
    assert message in cut.stderr
    assert "scan()" not in cut.stderr


def endless(handler: Handler) -> bool:
    """Stream lines until the client disconnects, which raises ConnectionError."""
    stream(handler)
    text = json.dumps({"key": "k", "value": "v" * 50_000, "revision": 1}).encode() + b"\n"
    while True:
        handler.wfile.write(b"%x\r\n%b\r\n" % (len(text), text))


@pytest.mark.long
def test_output_is_streamed_until_the_reader_closes_the_pipe(peer: Peer) -> None:
    """Lines are printed as they arrive, in bounded memory, until a reader such as `head` exits."""
    peer.fail = endless
    command = [sys.executable, "-m", "dengine", "list", "--endpoint", peer.url]
    with subprocess.Popen(
        command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.PIPE
    ) as listing:
        assert listing.stdout is not None
        assert listing.stderr is not None
        sizes = []
        for _ in range(2):
            for _ in range(600):  # 30 MB
                assert listing.stdout.readline().startswith(b"k\tvvv")
            sizes.append(peak_memory(listing.pid))
        listing.stdout.close()
        stderr = listing.stderr.read()
        assert (listing.wait(20), stderr) == (5, b"")
    assert sizes[1] - sizes[0] < 4 << 10


def peak_memory(pid: int) -> int:
    """Return the peak resident memory of a process in KiB."""
    return int(Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0])

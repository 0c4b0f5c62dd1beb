"""`dengine watch`: output format, requests, and exit statuses."""

import pytest

from tests.cli.invoke import dengine
from tests.support.fake_node import Peer
from tests.support.fake_streams import change_at, compacted, progress, watch_stream


def test_output_format(peer: Peer) -> None:
    batch = (
        b'id: 7\ndata: [{"key":"a\\n","value":"","revision":7},'
        b'{"key_base64":"/w==","value":null,"revision":7}]\n\n'
    )
    peer.fail = watch_stream(progress(3), change_at(5, "k", "v"), change_at(6, "k", None), batch)
    done = dengine(
        "watch", "ü", "--end", "ü9", "--since", "3", "--limit", "3", "--endpoint", peer.url
    )
    assert done.stdout_bytes.splitlines() == [
        b"5\tput\tk\tv",
        b"6\tdelete\tk",
        b"7\tput\tb'a\\n'\t",
        b"7\tdelete\tb'\\xff'",
    ]
    assert done.exit_code == 0
    assert peer.requests == ["GET /watch?prefix=%C3%BC&end=%C3%BC9&since=3"]


@pytest.mark.long
def test_failed_watch_reports_where_to_resume(peer: Peer) -> None:
    def once(handler: object) -> bool:
        peer.fail = lambda h: h.problem(503, "unavailable") is None
        return watch_stream(progress(3), change_at(5))(handler)  # type: ignore[arg-type]

    peer.fail = once
    done = dengine("watch", "--key", "k", "--timeout", "0.2", "--endpoint", peer.url)
    assert (done.exit_code, done.stdout) == (3, "5\tput\tk\tv\n")
    assert "resume with --since 5" in done.stderr
    peer.fail = watch_stream(progress(3), compacted(9))
    done = dengine("watch", "--since", "3", "--endpoint", peer.url)
    assert done.exit_code == 1
    assert "only those after 9" in done.stderr


@pytest.mark.parametrize(
    "options",
    [
        ("a", "--key", "b"),
        ("--start", "b", "--end", "a"),
        ("--since", "-1"),
        ("--limit", "0"),
        ("--key", ""),
    ],
)
def test_invalid_options_are_refused(options: tuple[str, ...], peer: Peer) -> None:
    assert dengine("watch", *options, "--endpoint", peer.url).exit_code == 2
    assert not peer.requests

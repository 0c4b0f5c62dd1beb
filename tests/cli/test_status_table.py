"""The table of `dengine status` fits in 80 columns, however long the host names are."""

from __future__ import annotations

import io
from typing import Any

import pytest
from rich.console import Console

from dengine.cli.status import COLUMNS, WATCHED, History, advice, table

HOST = "kv-node-2.storage.internal.example-company.com"
NODES: list[dict[str, Any]] = [
    {"url": "http://127.0.0.1:10001", "health": "down: Connection refused"},
    {
        "url": f"http://{HOST}:10002",
        "health": "recovering",
        "node": 14,
        "role": "precandidate",
        "term": 1234,
        "commit": 1234567890,
        "lag": 1000,
        "lease_ms": 1000,
        "entries/s": 99999,
        "waiting": 16384,
        "unreached": [
            {"id": 1, "address": f"{HOST}:9081", "for_s": 12.3, "why": "the name is not known here"}
        ],
    },
]


@pytest.mark.parametrize("columns", [COLUMNS, WATCHED])
def test_nothing_is_truncated(columns: tuple[str, ...]) -> None:
    console = Console(width=80, record=True, file=io.StringIO())
    console.print(table(NODES, columns))
    text = console.export_text()
    assert max(len(line) for line in text.splitlines()) <= 80
    words = " ".join(text.split())
    for word in (
        "14",
        "candidate",
        "1234",
        "1234567890",
        "recovering",
        "10001",
        "http://127.0.0.1:10001 is down: Connection refused",
        f"node 14 has not reached node 1 at {HOST}:9081 for 12 s: the name is not",
    ):
        assert word in words, text


def test_events_are_shown_below_the_table() -> None:
    console = Console(width=80, record=True, file=io.StringIO())
    console.print(History().render([{**NODES[1], "events": [{"at": 1.0, "what": "it began"}]}]))
    assert console.export_text().rstrip().endswith("node 14: it began")


def test_empty_node_of_another_cluster_is_not_told_to_wait() -> None:
    """A node that was first started without `join` keeps the cluster ID that it chose then."""
    leader = {"url": "a", "node": 1, "term": 1, "formed": True, "members": [{"id": 1}]}
    empty = {"url": "b", "node": 2, "term": 0, "formed": False}
    for cluster, remedy in (("01", "member add 2"), ("02", "delete the directory")):
        *_, last = advice([leader | {"cluster_id": "01"}, empty | {"cluster_id": cluster}])
        assert remedy in last


@pytest.mark.parametrize(
    ("own", "connected"),
    [({"leader": 1}, False), ({"counters": {"snapshot_bytes_received": 1}}, False), ({}, True)],
)
def test_admitted_node_is_not_told_to_start_over(own: dict[str, Any], connected: bool) -> None:
    members = [{"id": 1}, {"id": 2, "connected": connected}]
    other = {"url": "a", "node": 1, "term": 1, "formed": True, "members": members}
    empty = {"url": "b", "node": 2, "term": 1, "formed": False, **own}
    [line] = advice([other, empty])
    assert "leave it running" in line


def test_sizes_that_a_node_does_not_report_are_left_out() -> None:
    node = {"url": "a", "health": "ready", "term": 1}
    sizes = {"data_bytes": 2 << 30, "memory_bytes": 2600 << 20, "memory_limit_bytes": 8 << 30}
    nodes = [
        node | {"node": 1, "keys": 1800, "version": "0.9.0"} | sizes,
        node | {"node": 2, "keys": 5, "data_bytes": 1 << 20},
    ]
    console = Console(width=80, record=True, file=io.StringIO())
    console.print(table([*nodes, node | {"node": 3}], COLUMNS))
    words = " ".join(console.export_text().split())
    assert words.endswith(
        "1 │ 0.9.0 │ 1,800 │ 2 GiB │ 2.5 GiB of 8 GiB │ - 2 │ - │ 5 │ 1 MiB │ - │ -"
    )

"""A follower keeps several snapshot pieces requested, and still writes them in order."""

import errno
import struct

import pytest

from tests.core.transfers import MS, SECOND, SNAPSHOTS, converge, miss_large_values, received
from tests.sim import views

FETCH, PIECE = 14, 15
PIECE_BYTES = 256 << 10


class Lagging:
    """A cluster whose `node` is about to fetch a snapshot of 14 pieces."""

    def __init__(self, make):
        c = self.c = make(3, segment_bytes=16 << 10, snapshot_entries=30, snapshot_keep_bytes=0)
        self.node, leader = miss_large_values(c, 6)
        self.name = c.snapshots(leader)[-1]
        self.file = c.nodes[leader].disk.read(f"{SNAPSHOTS}/{self.name}")
        self.offsets = {FETCH: [], PIECE: []}
        self.most_pending = self.checked = 0
        c.spy = self.spy
        c.boot(self.node)

    def spy(self, _, to, data):
        while data:
            _, kind, _, _, body, used = views.check_frame(data)
            if kind in self.offsets:
                self.offsets[kind].append(struct.unpack_from("<QIQ", body)[2])
            data = data[used:]
        pending = len(self.offsets[FETCH]) - len(self.offsets[PIECE])
        self.most_pending = max(self.most_pending, pending)

    def is_installed(self):
        """Also check that the partial file is a prefix of the leader's."""
        node, part = self.c.nodes[self.node], f"{self.name}.part"
        if received(self.c, self.node) != self.checked and part in node.disk.names(SNAPSHOTS):
            self.checked = received(self.c, self.node)
            is_prefix = self.file.startswith(node.disk.read(f"{SNAPSHOTS}/{part}"))
            assert is_prefix
        return node.driver.core.transfer.installed


def test_each_piece_is_requested_and_sent_once(make):
    lagging = Lagging(make)
    lagging.c.delay_us = 3 * MS
    assert lagging.c.run_until(lagging.is_installed, 10 * SECOND)
    offsets = list(range(0, len(lagging.file), PIECE_BYTES))
    assert lagging.offsets == {FETCH: offsets, PIECE: offsets}
    assert lagging.most_pending > 3


@pytest.mark.parametrize("fault", ["lose", "repeat", "reorder"])
def test_partial_file_is_a_prefix_on_a_faulty_link(make, fault):
    lagging = Lagging(make)
    setattr(lagging.c, fault, 0.15)
    assert lagging.c.run_until(lagging.is_installed, 600 * SECOND)  # each loss doubles a timeout
    assert received(lagging.c, lagging.node) == len(lagging.file)


@pytest.mark.parametrize("error", [errno.EIO, errno.ENOSPC])
def test_no_piece_is_written_after_one_that_failed(make, error):
    lagging = Lagging(make)
    c, node = lagging.c, lagging.node
    assert c.run_until(lambda: received(c, node) > PIECE_BYTES, 10 * SECOND)
    c.pause(node, 20 * MS)  # so that several pieces wait to be written
    c.fail(node, "write", 2, error)
    assert c.run_until(lagging.is_installed, 60 * SECOND)
    converge(c)


@pytest.mark.parametrize(
    ("mbit", "round_trip_ms", "fewest", "most"),
    [
        (10, 20, 1, 1),
        (100, 20, 2, 3),
        (1000, 20, 11, 16),
        (1000, 60, 30, 32),
        (10_000, 140, 32, 32),
    ],
)
def test_window_fills_a_link_but_not_its_queue(mbit, round_trip_ms, fewest, most):
    sizes = views.windows(PIECE_BYTES * 8 // mbit, round_trip_ms * MS, 600)
    assert fewest <= min(sizes[-100:]) <= max(sizes) <= most

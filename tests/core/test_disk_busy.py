"""The age of the oldest pending sync, which a node uses to report a slow disk."""

from __future__ import annotations

from dengine._core.node import status
from tests.core.clusters import SECOND


def test_sync_in_progress_counts_as_busy(stage):
    c = stage(3)
    driver = c.nodes[1].driver
    c.run_for(SECOND)
    assert status.disk_busy_us(driver) < SECOND // 2
    c.stall(1, 20 * SECOND)
    c.put(0, b"k", b"v")
    assert c.run_until(lambda: status.disk_busy_us(driver) > 3 * SECOND, 5 * SECOND)
    c.stall(1, 0)
    assert c.run_until(lambda: status.disk_busy_us(driver) < SECOND // 2, 30 * SECOND)


def test_pending_vote_save_counts_as_busy(stage):
    c = stage(3)
    c.stall(1, 60 * SECOND)
    c.kill(0)
    c.time_out(1)
    assert c.run_until(lambda: status.disk_busy_us(c.nodes[1].driver) > 2 * SECOND, 5 * SECOND)

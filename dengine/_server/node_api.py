"""All that the ports and their handlers may use of a node, besides its public methods.

Only this module reads the fields of the core, so any other field can change without a look at the
handlers. Elsewhere a driver is an opaque handle, for the compiled functions that take one.
tools/lint_rules.py checks this.

A handler that reads keys or commits a transaction does so through the gate, which paces it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, TypeVar

from dengine._core.calls.writes import TxnResult, txn_result
from dengine._core.store import txn

if TYPE_CHECKING:
    from asyncio import Future

    from dengine._core.base.interfaces import Work
    from dengine._core.calls.engine import Consistency, LocalEngine
    from dengine._core.node.driver import Driver
    from dengine._core.store.kv import Pin
    from dengine._model.types import Write

T = TypeVar("T")


def driver_of(engine: LocalEngine) -> Driver:
    return engine._driver


# ------------------------------------------------------------------------------- reads and writes
def pin(
    engine: LocalEngine, consistency: Consistency | None, timeout: float | None = None
) -> Future[Pin]:
    """Wait as a read would, for an immutable view of the store. None is the node's default.

    A linearizable pin is also a barrier: the node has then applied every acknowledged write.
    """
    return engine._pin(consistency=consistency, timeout=timeout)


def pin_now(engine: LocalEngine) -> Pin:
    """Return a view of what this node has applied, without waiting."""
    return engine._driver.core.kv.pin()


def commit(engine: LocalEngine, write: Write[T]) -> Future[T]:
    return engine._commit(write)


def estimate_results(engine: LocalEngine, command: bytes) -> int:
    """Return about how many bytes the results of a transaction would have now."""
    return txn.estimate_results(engine._driver.core.kv, command)


def evaluate(engine: LocalEngine, command: bytes) -> TxnResult:
    """Run a read-only transaction on what this node has applied."""
    return txn_result(*txn.evaluate(engine._driver.core.kv, command))


# -------------------------------------------------------------------------------- the node's state
def revision(engine: LocalEngine) -> int:
    """Return the latest revision that this node has applied."""
    return engine._driver.core.kv.revision


def time_ms(engine: LocalEngine) -> int | None:
    """Return the replicated time, or None if this node cannot be sure of it."""
    return engine._driver.requests.deadlines.current_ms()


def leadership(engine: LocalEngine) -> tuple[int, int]:
    """Return the term, and the ID of its leader or 0."""
    raft = engine._driver.core.raft
    return raft.term, raft.leader


def is_unavailable(engine: LocalEngine) -> bool:
    """Return whether the node cannot serve writes and consistent reads."""
    return bool(engine._driver.core.unavailable)


def is_empty(engine: LocalEngine) -> bool:
    """Return whether the node started without data, and has not caught up yet."""
    return engine._driver.core.is_empty


def has_native_watches(engine: LocalEngine, count: int) -> bool:
    """Return whether at least this many watches are open, without those of the etcd port."""
    watchers = engine._driver.core.watchers
    # The total is tested first, because it is quicker to get than the native count.
    return watchers.count >= count and watchers.count_native() >= count


# ------------------------------------------------------------------------- when a port is set up
def limit_values(driver: Driver, size: int) -> None:
    driver.requests.value_bytes = size


def wrap_snapshots(driver: Driver, start: Callable[[Work], None]) -> Callable[[Work], None]:
    """Have `start` called when a snapshot is due. Return the function that it has to call."""
    inner, driver.snapshots.on_snapshot = driver.snapshots.on_snapshot, start
    assert inner is not None  # the node's Directory has set it
    return inner

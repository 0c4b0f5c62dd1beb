import asyncio
from collections.abc import Callable
from typing import Any

from dengine._core.calls.engine import LocalEngine
from dengine._core.calls.store import LocalStore
from dengine._core.node.driver import Driver
from dengine._core.store.machine_log import MachineLog

def propose(
    engine: LocalEngine,
    results: dict[int, asyncio.Future[Any]],
    payload: bytes,
    timeout: float | None = None,
    session: bytes | None = None,
) -> asyncio.Future[Any]:
    """Propose a command, and store the returned future in `results` under the command's number.

    The runner resolves the future. It raises the errors of a write.
    """

def propose_once(
    engine: LocalEngine,
    payload: bytes,
    digest: bytes | None = None,
    timeout: float | None = None,
    in_session: bool = False,
) -> asyncio.Future[int]:
    """Propose a command, deduplicating retries. The future resolves to the command's number.

    `digest` is a 16-byte hash of the idempotency key followed by an 8-byte hash of the request.
    A retry resolves to the number of the first attempt.
    """

def propose_quietly(engine: LocalEngine, payload: bytes) -> asyncio.Future[int]:
    """Propose a command. The future resolves only if that fails, which saves waking its loop."""

def propose_sync(store: LocalStore, payload: bytes) -> int:
    """Propose a command, wait until it is applied, and return its number."""

def build_command(
    key: bytes,
    args: bytes,
    keep_result: bool = False,
    at_ms: int = 0,
    number: int = 0,
    settled: int | None = None,
) -> bytes:
    """Encode a command. `at_ms` defaults to the current time, and `number` to a random seed."""

def attach_runner(driver: Driver, on_commands: Callable[[], object]) -> None:
    """Register the runner. The driver calls `on_commands` when new commands are available."""

def stop_node(driver: Driver, error: BaseException) -> None:
    """Stop the node because its state machines cannot follow the other nodes. Thread-safe."""

def stop(driver: Driver, error: BaseException) -> None:
    """Like `stop_node`, in the thread of the node."""

def get_machine_log(driver: Driver) -> MachineLog:
    """Return the command log. The object is replaced when the node installs a leader's snapshot."""

def members(driver: Driver) -> list[int]:
    """Return the IDs of all members."""

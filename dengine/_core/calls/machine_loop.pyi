from collections import deque
from collections.abc import Callable, Container, Sequence
from enum import IntEnum
from random import Random
from typing import Any

from dengine._core.store.machine_log import MachineLog

SLOW_S: float
"""A command that takes longer than this is logged."""

class StopReason(IntEnum):
    """Why `CommandContext.run` returned."""

    DONE = ...
    SPECIAL = ...
    FAILED = ...
    SLOW = ...
    COMPARE = ...

def settled_number(command: bytes) -> int | None:
    """Return the settled number in a command, or None if it predates cluster version 3."""

def is_internal(command: bytes) -> bool:
    """Return whether a command is one of dengine's own, and not one of a state machine."""

def look_ahead(log: MachineLog, verdicts: Any) -> None:
    """Feed `verdicts` (_machines/verdicts.py) the commands that it has not read yet."""

def is_only_success(log: MachineLog, read: int, key: bytes) -> bool:
    """Return whether all that follows `read` is one record of outcomes, without any failure."""

def release(
    held: deque[Any],
    settled: int,
    results: dict[int, Any],
    loop: object,
    deliver: Callable[[Any, Any, bool], object],
) -> None:
    """Pass the `held` results of the commands up to `settled` to their waiters in `results`."""

def pop_settled(results: dict[int, Any], settled: int) -> list[Any]:
    """Remove and return the waiters of the commands up to `settled`."""

class CommandContext:
    """The current state machine command and its deterministic inputs, the same on all nodes."""

    number: int
    """The number of the command."""
    at_ms: int
    """When the command was proposed. Never decreases."""
    seed: int
    """The random seed stored with the command."""
    unchecked_bytes: int
    """Bytes of commands since the nodes last compared states."""
    next_ms: int
    """When states are next compared, unless `every_bytes` is reached first."""
    every_bytes: int
    rng: Random | None
    """The command's random generator, created on first use."""
    error: BaseException | None
    running: bool
    """Commands are being run, or the state saved or loaded."""
    stopped: bool
    """Whether the runner has stopped running commands."""
    def enter(self, command: bytes) -> tuple[bytes, bool, bytes]:
        """Make `command` current. Return (key, whether to keep its result, arguments)."""
    def run(
        self,
        commands: list[bytes],
        index: int,
        handlers: dict[bytes, tuple[Callable[..., object], Callable[[bytes], Sequence[object]]]],
        results: Container[int],
        held: deque[Any],
        copy: Callable[[Any, bool], tuple[Any, bool]],
        on_command: Callable[[bytes], object] | None,
        failed: dict[int, Any],
        until_ns: int,
    ) -> tuple[int, int]:
        """Run `commands` from `index` on, and return (next index, StopReason).

        If a command's number is in `results`, that number and a `copy` of its result are appended
        to `held`. Commands whose numbers are in `failed` are left to the runner.
        """

"""Stops a node whose program has no state machines, once its log needs one.

A peer that has only registered a machine announces its commands in the log. That needs no program,
so an application can deploy its first state machine one node at a time.
"""

from __future__ import annotations

import sys
from functools import partial
from typing import TYPE_CHECKING

import dengine
from dengine._core.calls.machines import attach_runner, get_machine_log, stop
from dengine.errors import without_machines

if TYPE_CHECKING:
    from dengine._core.node.driver import Driver
    from dengine._core.store.machine_log import MachineLog


def run_without_machines(driver: Driver, directory: str) -> None:
    """Raise FormatError if the snapshot needs a state machine, and watch the log from then on."""
    if needs_machines(get_machine_log(driver)):
        raise without_machines(directory)
    attach_runner(driver, partial(check_new_commands, driver, directory))


def check_new_commands(driver: Driver, directory: str) -> None:
    if needs_machines(get_machine_log(driver)):
        stop(driver, without_machines(directory))


def needs_machines(machine_log: MachineLog) -> bool:
    """Return whether the saved state or a new command belongs to a machine that is in use."""
    if not machine_log.count:
        return False
    saved = dengine._machines.state.SavedState.decode(machine_log.state)
    return bool(saved.machines_in_use()) or not all(
        map(dengine._core.calls.machine_loop.is_internal, machine_log.take(sys.maxsize))
    )

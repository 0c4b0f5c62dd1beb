"""Stops a node whose program has no state machines, once its log needs one.

A peer that has only registered a machine announces its commands in the log. That needs no program,
so an application can deploy its first state machine one node at a time. The peers submit no command
that this node has not announced, so it withdraws what its previous program had announced.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

import dengine
from dengine._core.calls.machines import attach_runner, get_machine_log, members, stop
from dengine._core.node.status import report
from dengine.errors import without_machines

if TYPE_CHECKING:
    import asyncio

    from dengine._core.node.driver import Driver
    from dengine._core.store.machine_log import MachineLog


def run_without_machines(driver: Driver, directory: str) -> NoMachines:
    """Raise FormatError if the snapshot needs a state machine, and watch the log from then on."""
    watcher = NoMachines(driver, directory)
    if watcher.needs_machines():
        raise without_machines(directory)
    attach_runner(driver, watcher.check_new_commands)
    return watcher


class NoMachines:
    """Reads the machines' log in place of a runner."""

    def __init__(self, driver: Driver, directory: str) -> None:
        self.driver = driver
        self.directory = directory
        # Installing a snapshot from the leader replaces this object.
        self.machine_log: MachineLog | None = None
        self.has_announced = False  # the log says that this node has commands
        self.loop: asyncio.AbstractEventLoop | None = None  # while the node serves
        self.withdrawing: asyncio.Task[None] | None = None

    @property
    def has_caught_up(self) -> bool:
        return self.withdrawing is None or self.withdrawing.done()

    def start(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self.check_new_commands()

    def close(self) -> None:
        if self.withdrawing is not None:
            self.withdrawing.cancel()
        self.loop = self.withdrawing = None

    def check_new_commands(self) -> None:
        if self.needs_machines():
            stop(self.driver, without_machines(self.directory))
        elif self.has_announced and self.loop and self.has_caught_up and members(self.driver)[1:]:
            work = dengine._machines.agreement.withdraw(self.driver, lambda: self.has_announced)
            self.withdrawing = self.loop.create_task(work)

    def needs_machines(self) -> bool:
        """Return whether the saved state or a new command belongs to a machine that is in use."""
        machine_log = get_machine_log(self.driver)
        if not machine_log.count:
            return False
        node = report(self.driver)["node_id"]
        if machine_log is not self.machine_log:
            saved = dengine._machines.state.SavedState.decode(machine_log.state)
            if saved.machines_in_use():
                return True
            self.machine_log = machine_log
            self.has_announced = bool(saved.announcements.get(node))
        commands = machine_log.take(sys.maxsize)
        if not all(map(dengine._core.calls.machine_loop.is_internal, commands)):
            return True
        if (own := dengine._machines.state.announcements_in(commands).get(node)) is not None:
            self.has_announced = bool(own)
        return False

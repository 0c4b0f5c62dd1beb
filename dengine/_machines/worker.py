"""State machines in a thread of their own, for a node that only serves: `[machines]` of its file.

It decides how a class is found by its name, and that a slow command delays no heartbeat.
"""
from __future__ import annotations

import asyncio
import importlib
import sys
import threading
from collections.abc import Mapping

from dengine._machines.async_runner import AsyncRunner
from dengine._machines.base import Machine
from dengine.errors import ConfigError


def named(places: Mapping[str, str]) -> dict[str, Machine]:
    """A machine of each class. Raises ConfigError."""
    if "" not in sys.path:                      # as `python -m` has it: where the program lies
        sys.path.insert(0, "")
    return {name: made(name, place) for name, place in places.items()}


def made(name: str, place: str) -> Machine:
    module, colon, kind = place.partition(":")
    where = f'machines.{name} = "{place}"'
    try:
        found = getattr(importlib.import_module(module), kind)
        machine = found()
    except Exception as error:                  # the module may do anything
        why = f"{type(error).__name__}: {error}" if colon else "there is no colon in it"
        raise ConfigError(f"{where}: {why}: nothing was started; write module:Class, such as "
                          "shop.ledger:Ledger, and start the node where Python finds it") from error
    if not isinstance(machine, Machine):
        raise ConfigError(f"{where}: is no state machine: nothing was started; derive it from "
                          "dengine.Machine")
    return machine


class Workshop:
    """The thread, from its start to its end."""

    def __init__(self, machines: Mapping[str, Machine]) -> None:
        self.loop = asyncio.new_event_loop()
        self.thread = threading.Thread(target=self.run, daemon=True, name="dengine-machines")
        self.thread.start()

        async def make() -> AsyncRunner:
            return AsyncRunner(machines)

        try:
            self.runner = asyncio.run_coroutine_threadsafe(make(), self.loop).result()
        except BaseException:
            self.close()
            raise

    def run(self) -> None:
        self.loop.run_forever()
        self.loop.close()

    def close(self) -> None:
        self.loop.call_soon_threadsafe(self.loop.stop)

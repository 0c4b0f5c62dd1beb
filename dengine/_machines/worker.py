"""Loads the state machines in a server's `[machines]` section and runs them in a separate thread.

The separate thread keeps a slow command from delaying heartbeats.
"""

from __future__ import annotations

import asyncio
import importlib
import sys
import threading
from collections.abc import Mapping

from dengine._machines.async_runner import AsyncRunner
from dengine._machines.base import Machine
from dengine._system.threads import start_thread
from dengine.errors import ConfigError


def load_machines(paths: Mapping[str, str]) -> dict[str, Machine]:
    """Import and instantiate each "module:Class". Raise ConfigError on failure."""
    if "" not in sys.path:  # search the working directory, like `python -m`
        sys.path.insert(0, "")
    return {name: load_machine(name, path) for name, path in paths.items()}


def load_machine(name: str, path: str) -> Machine:
    module, colon, kind = path.partition(":")
    where = f'machines.{name} = "{path}"'
    try:
        found = getattr(importlib.import_module(module), kind)
        machine = found()
    except Exception as error:  # user code can raise anything
        why = f"{type(error).__name__}: {error}" if colon else "missing colon"
        raise ConfigError(
            f"{where}: {why}; use module:Class, such as shop.ledger:Ledger, and make "
            "sure that the node can import the module"
        ) from error
    if not isinstance(machine, Machine):
        raise ConfigError(f"{where}: not a state machine; derive it from dengine.Machine")
    return machine


class Worker:
    """A thread with its own event loop and an AsyncRunner."""

    def __init__(self, machines: Mapping[str, Machine]) -> None:
        self.loop = asyncio.new_event_loop()
        self.thread = threading.Thread(target=self.run, daemon=True, name="dengine-machines")
        start_thread(self.thread)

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

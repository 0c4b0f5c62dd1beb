"""The model's commands at an Engine, and over HTTP at both clients.

    python -m tests.model_classes --commands 20000

`python -m tests.model` does the same at a Store, with restarts and snapshots.
"""
from __future__ import annotations

import argparse
import asyncio
import random
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from dengine import AsyncClient, Client, Engine
from tests.model import Command, Generator, Model, perform, perform_async
from tests.support.cluster import Cluster
from tests.support.evidence import note

CLASSES = ("Engine", "Client", "AsyncClient")
TMPFS = Path("/dev/shm")        # where syncs cost nothing: they are not what is looked at


@contextmanager
def opened(kind: str, folder: Path) -> Iterator[Callable[[Command], Any]]:
    """What gives a command to an empty store by that class, and says what came of it."""
    with ExitStack() as stack:
        runner = stack.enter_context(asyncio.Runner())
        if kind == "Engine":
            store: Any = Engine.open(folder / "engine")
            runner.run(store.start())
        else:
            cluster = stack.enter_context(Cluster(folder / kind, 1))
            url = f"http://127.0.0.1:{cluster.nodes[1].http}"
            if kind == "Client":
                yield partial(perform, stack.enter_context(Client(url)))
                return
            store = AsyncClient(url)
        stack.callback(lambda: runner.run(store.close()))
        yield lambda command: runner.run(perform_async(store, command))


def main() -> None:
    """Commands at random at each class but Store, beside the model."""
    parser = argparse.ArgumentParser("python -m tests.model_classes", description=main.__doc__)
    parser.add_argument("--commands", type=int, default=20_000, help="at each class")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--evidence", type=Path, help="a file that the figures are added to")
    a = parser.parse_args()
    for kind in CLASSES:
        model, began = Model(), time.monotonic()
        generator = Generator(random.Random(a.seed), model)
        with (tempfile.TemporaryDirectory(dir=TMPFS if TMPFS.is_dir() else None) as folder,
              opened(kind, Path(folder)) as give):
            for _ in range(a.commands):
                command = generator.command()
                expected, found = perform(model, command), give(command)
                if found != expected:
                    sys.exit(f"{kind}: {command}\ngave {found}\nnot  {expected}")
        note(a.evidence, {"class": kind, "seed": a.seed, "commands": a.commands,
                          "seconds": round(time.monotonic() - began), "differences": 0})


if __name__ == "__main__":
    main()

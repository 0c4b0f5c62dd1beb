"""Compares Engine, Client and AsyncClient with the reference model.

    python -m tests.model_classes --commands 20000

`python -m tests.model` does the same for Store, with restarts and snapshots.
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
from tests.support.results import print_result

CLASSES = ("Engine", "Client", "AsyncClient")
TMPFS = Path("/dev/shm")  # makes fsync free, since durability is not tested here


@contextmanager
def opened(kind: str, folder: Path) -> Iterator[Callable[[Command], Any]]:
    """Yield a function that runs a command on an initially empty store through class `kind`."""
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
    """Compare every class except Store with the model on random commands."""
    parser = argparse.ArgumentParser("python -m tests.model_classes", description=main.__doc__)
    parser.add_argument("--commands", type=int, default=20_000, help="commands per class")
    parser.add_argument("--seed", type=int, default=1)
    a = parser.parse_args()
    for kind in CLASSES:
        model, began = Model(), time.monotonic()
        generator = Generator(random.Random(a.seed), model)
        with (
            tempfile.TemporaryDirectory(dir=TMPFS if TMPFS.is_dir() else None) as folder,
            opened(kind, Path(folder)) as give,
        ):
            for _ in range(a.commands):
                command = generator.command()
                expected, found = perform(model, command), give(command)
                if found != expected:
                    sys.exit(f"{kind}: {command}\nreturned {found}\nexpected {expected}")
        print_result(
            {
                "class": kind,
                "seed": a.seed,
                "commands": a.commands,
                "seconds": round(time.monotonic() - began),
                "differences": 0,
            },
        )


if __name__ == "__main__":
    main()

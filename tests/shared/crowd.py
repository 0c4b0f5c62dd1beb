"""Forks many processes that open a new shared store at the same moment.

python -m tests.shared.crowd DIRECTORY 500
"""

import multiprocessing
import os
import sys
from pathlib import Path

import dengine
from tests.shared.processes import node_pid


def visit(path, start, opened):
    wait_for_all(start)
    with dengine.open(path, shared=True) as store:
        store.add(f"{node_pid(path)}")
        wait_for_all(opened)


def wait_for_all(pipe):
    """Return once every process has closed the pipe or has exited."""
    os.close(pipe[1])
    os.read(pipe[0], 1)


def main(directory, count):
    context, pipes = multiprocessing.get_context("fork"), (os.pipe(), os.pipe())
    processes = [
        context.Process(target=visit, args=(Path(directory), *pipes)) for _ in range(count)
    ]
    for process in processes:
        process.start()
    for pipe in pipes:
        wait_for_all(pipe)
    for process in processes:
        process.join()
    assert {process.exitcode for process in processes} == {0}
    with dengine.open(directory) as store:
        [writes] = store.values()
    print(f"{int(writes)} of {count} processes wrote to one node")


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))

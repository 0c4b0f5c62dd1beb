"""Repeatedly kills and restarts the store's leader while a client is running."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager

from tests.etcd.clients.store import Store

DOWN_S = 3.0  # delay before the killed node is restarted


@contextmanager
def killed_leaders(store: Store, every: float) -> Iterator[list[int]]:
    """Kill the leader every `every` seconds (0: never), and yield the list of killed nodes.

    All nodes are running again on exit.
    """
    killed: list[int] = []
    errors: list[BaseException] = []
    stop = threading.Event()

    def work() -> None:
        try:
            while not stop.wait(every):
                leader = store.leader()
                store.kill(leader)
                killed.append(leader)
                stop.wait(DOWN_S)
                store.start(leader)
        except BaseException as error:
            errors.append(error)

    thread = threading.Thread(target=work)
    if every:
        thread.start()
    try:
        yield killed
    finally:
        stop.set()
        if every:
            thread.join()
    if errors:
        raise errors[0]

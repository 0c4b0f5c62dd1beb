"""A well-behaved client in a process of its own, which holds a lock, reads, writes and renews."""

import json
import multiprocessing
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from multiprocessing.connection import Connection
from pathlib import Path

import dengine
from tests.support.cluster import connection_to

PAUSE_S = 0.02
TIMEOUT_S = 60.0


@contextmanager
def bystander(port: int, ca: Path | None) -> Iterator[dict[str, float]]:
    """Yield a dict that afterwards has the longest wait of each call, and the locks lost."""
    context = multiprocessing.get_context("fork")
    ours, theirs = context.Pipe()
    process = context.Process(target=run, args=(port, ca, theirs))
    process.start()
    theirs.close()
    found: dict[str, float] = {}
    try:
        ours.recv()
        yield found
        ours.send("stop")
        found.update(ours.recv())
    finally:
        process.kill()
        process.join()
        ours.close()


def run(port: int, ca: Path | None, parent: Connection) -> None:
    def repeat(name: str, call: Callable[[], object]) -> None:
        call()
        connected.wait()
        while not stopping.wait(PAUSE_S):
            started = time.monotonic()
            with suppress(dengine.errors.UnavailableError):
                call()
            longest[name] = max(longest.get(name, 0), time.monotonic() - started)

    def renew() -> None:
        connection.request("POST", "/leases/renew", json.dumps({"ids": [lease.id]}))
        connection.getresponse().read()

    connection = connection_to(port, TIMEOUT_S)
    url = f"http{'s' if ca else ''}://127.0.0.1:{port}"
    db, reader, writer, scanner = (dengine.Client(url, TIMEOUT_S, ca=ca) for _ in range(4))
    calls = {
        "get": lambda: reader.get("bystander/key"),
        "put": lambda: writer.put("bystander/key", "value"),
        "range": lambda: scanner.scan("bystander/"),
        "renewal": renew,
    }
    longest = dict.fromkeys([*calls, "locks lost"], 0.0)
    connected, stopping = threading.Barrier(len(calls) + 1), threading.Event()
    threads = [threading.Thread(target=repeat, args=each) for each in calls.items()]
    with suppress(dengine.errors.LeaseLostError), db.lease() as lease, db.lock("bystander") as lock:
        for thread in threads:
            thread.start()
        connected.wait()
        parent.send("ready")
        parent.recv()
        stopping.set()
        for thread in threads:
            thread.join()
        longest["locks lost"] = int(lock.lost)
    parent.send(longest)

"""A worker process (see harness/workers.py) that runs a PySyncObj node with a replicated dict.

    python -m benchmarks.rivals.pysyncobj_node batched|unbatched INDEX ADDRESS...

By default, PySyncObj batches commands on a timer in its own thread. "unbatched" sends each at once.
It acknowledges them from memory. Its journal stays off, because it is never fsynced anyway.
"""

import json
import sys
import threading
import time
from dataclasses import asdict
from functools import partial
from itertools import cycle
from typing import Any

from pysyncobj import SyncObj, SyncObjConf
from pysyncobj.batteries import ReplDict

from benchmarks.harness.load import Load
from benchmarks.harness.sample import Sample
from tests.support.cluster import eventually

WAIT_S = 20.0


def run(table: ReplDict, load: Load) -> dict[str, Any]:
    """Keep `load.clients` commands in flight. The callbacks run in PySyncObj's thread."""
    keys, value, clock = cycle(load.keys), load.value, time.perf_counter_ns
    latencies: list[int] = []
    errors: list[object] = []
    finished = threading.Semaphore(0)

    def put() -> None:
        table.set(next(keys), value, callback=partial(on_applied, clock()))

    def on_applied(sent: int, _result: object, error: object) -> None:
        latencies.append(clock() - sent)
        if error:
            errors.append(error)
        if error or clock() > deadline:
            finished.release()
        else:
            put()

    started = clock()
    deadline = started + load.seconds * 1e9
    for _ in range(load.clients):
        put()
    if not all(finished.acquire(timeout=load.seconds + WAIT_S) for _ in range(load.clients)):
        return {"error": "timed out waiting for the last commands"}
    if errors:
        return {"error": f"{len(errors)} commands failed, the first with code {errors[0]}"}
    return {"sample": asdict(Sample.of(latencies, (clock() - started) / 1e9))}


def main() -> None:
    mode, index, *addresses = sys.argv[1:]
    own = addresses[int(index)]
    others = [address for address in addresses if address != own]
    table = ReplDict()
    config = SyncObjConf(appendEntriesUseBatch=mode == "batched")
    node = SyncObj(own, others, config, consumers=[table])

    def leader() -> int:
        found = eventually(
            "PySyncObj elects a leader",
            lambda: node.isReady() and node.getStatus()["leader"],
            WAIT_S,
        )
        return addresses.index(str(found))

    print(json.dumps({"leader": leader()}), flush=True)
    for line in sys.stdin:
        response = run(table, Load(**json.loads(line)))
        print(json.dumps({"leader": leader(), **response}), flush=True)
    node.destroy()


if __name__ == "__main__":
    main()

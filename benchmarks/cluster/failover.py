"""How long writes stop after kill -9 of the leader: dengine against etcd, with default timeouts.

Each round kills the leader of three nodes and retries a put on both survivors. It ends at the first
acknowledgement, which is what a client that knows all the nodes would see.
"""

import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from statistics import median

from benchmarks.harness import servers
from benchmarks.harness.program import argument_parser, in_turns, print_table, save, scratch
from benchmarks.report.figures import amount
from tests.support.cluster import eventually

LIMIT_S = 30.0
ATTEMPT_S = 0.1  # a put forwarded to the dead leader would wait for the server's timeout
SETTLE_S = 1.0  # a restarted node does not vote within the minimum election timeout


def fail_over(server: servers.Server) -> float:
    """Kill the leader, restart it afterwards, and return the seconds without writes."""
    time.sleep(SETTLE_S)
    leader = server.wait_leader()

    def first_write(node: int) -> float:
        eventually(
            f"node {node} acknowledges a put",
            lambda: server.put(node, "k", "v", ATTEMPT_S).status == 200,
            LIMIT_S,
        )
        return time.monotonic()

    killed = time.monotonic()
    server.kill(leader)
    with ThreadPoolExecutor() as pool:
        recovered = min(pool.map(first_write, server.alive()))
    server.start(leader)
    server.wait_caught_up(leader)
    return recovered - killed


def main() -> None:
    options = argument_parser(__doc__, rounds=9).parse_args()
    with scratch(options) as directory, servers.running(directory) as clusters:
        seconds = in_turns(
            "failover",
            options.rounds,
            {system: partial(fail_over, server) for system, server in clusters.items()},
        )
    print_table(
        servers.title("Time without writes after kill -9 of the leader"),
        ["", "min", "median", "max"],
        (
            [system, *(amount(f(values), "s") for f in (min, median, max))]
            for system, values in seconds.items()
        ),
    )
    save(options, {"failover": seconds}, servers.versions())


if __name__ == "__main__":
    main()

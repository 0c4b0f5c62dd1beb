"""Lease renewals beside puts, and watch events at a follower, on three servers: dengine and etcd.

One client sends one request at a time to servers that fsync every write. A watch event is timed
from the start of its put, at the leader of an otherwise idle cluster. Finally, one gRPC stream
renews many leases of 10 s, each every third of that time, for three TTLs.

Set $ETCD to compare with an etcd that is not on the PATH.
"""

import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from itertools import cycle, islice
from statistics import median

from benchmarks.etcd_api import Dengine, Server
from benchmarks.harness import servers
from benchmarks.harness.load import HOST
from benchmarks.harness.program import argument_parser, in_turns, print_table, save, scratch
from benchmarks.report.figures import amount
from benchmarks.rivals import etcd
from dengine import Client
from tests.etcd.grpc_client import Channel

TTL_S = 10
IDLE_S = 0.023  # between watched puts; not a divisor of the heartbeat interval
GRANTS = 100  # in flight at once


def latency(call: Callable[[], object], count: int, pause_s: float = 0.0) -> float:
    took = []
    for _ in range(count):
        started = time.perf_counter()
        call()
        took.append(time.perf_counter() - started)
        time.sleep(pause_s)
    return median(took)


def measure(server: Server, count: int) -> dict[str, float]:
    """Return the median latency of each kind of request."""
    leader, found = server.wait_leader(), {}
    follower = next(node for node in server.ports if node != leader)
    for role, node in (("leader", leader), ("follower", follower)):
        with Channel(server.ports[node]) as channel:
            lease, stream = channel("LeaseGrant", TTL=600).ID, channel.open("LeaseKeepAlive")
            found[f"gRPC put, {role}"] = latency(partial(channel, "Put", key=b"k"), count)
            found[f"gRPC renewal, {role}"] = latency(
                lambda lease=lease, stream=stream: (stream.send(ID=lease), stream.next()), count
            )
        if isinstance(server, Dengine):
            with Client(f"{HOST}:{server.nodes[node].http}") as client:
                found[f"HTTP put, {role}"] = latency(partial(client.put, "k", ""), count)
                found[f"HTTP renewal, {role}"] = latency(partial(client._renew, [lease], 5), count)
    with Channel(server.ports[leader]) as writer, Channel(server.ports[follower]) as reader:
        watch = reader.open("Watch")
        watch.send(create_request={"key": b"w"})
        watch.next()
        found["watch event, follower"] = latency(
            lambda: (writer.start("Put", key=b"w"), watch.next()), count // 5 + 1, IDLE_S
        )
    return found


def keep_alive(server: Dengine, count: int) -> list[str]:
    """Renew leases on one stream at a follower, at an even rate. Return the row of results."""
    leader = server.wait_leader()
    node = next(node for node in server.ports if node != leader)
    with Channel(server.ports[node]) as channel:
        stream, ids = channel.open("LeaseKeepAlive"), range(1, count + 1)
        for at in range(0, count, GRANTS):
            for call in [
                channel.start("LeaseGrant", TTL=TTL_S, ID=id) for id in ids[at : at + GRANTS]
            ]:
                call.result()
        before, started = server.metrics(leader)["commit"], time.monotonic()
        order, sent = cycle(ids), 0
        while (elapsed := time.monotonic() - started) < 3 * TTL_S:
            due = [*islice(order, max(1, int(elapsed * count * 3 / TTL_S) - sent))]
            for id in due:
                stream.send(ID=id)
            for _ in due:
                stream.next()
            sent += len(due)
        entries = server.metrics(leader)["commit"] - before
        alive = len(channel("LeaseLeases").leases)
    return [f"{count:,}", f"{alive:,}", f"{sent / elapsed:,.0f}", f"{entries / elapsed:,.0f}"]


def main() -> None:
    options = argument_parser(__doc__, rounds=5, requests=200, leases=10_000).parse_args()
    kinds = {"dengine": Dengine, "etcd": etcd.Etcd} if etcd.newest() else {"dengine": Dengine}
    with scratch(options) as directory, ExitStack() as stack:
        clusters = {
            name: stack.enter_context(kind(directory / name)) for name, kind in kinds.items()
        }
        results = in_turns(
            "latency",
            options.rounds,
            {name: partial(measure, server, options.requests) for name, server in clusters.items()},
        )
        stack.close()
        with Dengine(directory / "leases") as server:
            stream = keep_alive(server, options.leases)
    rows = {
        row: {
            name: [each[row] for each in rounds]
            for name, rounds in results.items()
            if row in rounds[0]
        }
        for row in results["dengine"][0]
    }
    print_table(
        servers.title("Median latency on three servers"),
        ["", *kinds],
        (
            [row, *(amount(median(each), "s") for each in found.values())]
            for row, found in rows.items()
        ),
    )
    print_table(
        "One stream of renewals",
        ["leases", "alive at the end", "renewals/s", "entries/s"],
        [stream],
    )
    save(options, rows, servers.versions())


if __name__ == "__main__":
    main()

"""Durable writes of the clients: three servers against Redis with two replicas, and with none.

Every server syncs each write. With replicas, `WAIT 1` is sent along with each write to Redis. Tasks
share one client on uvloop, except that each has its own connection for `WAIT`, which blocks it.
"""

import asyncio
import os
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, ExitStack
from functools import partial
from itertools import cycle

import uvloop

import dengine
from benchmarks.harness import program
from benchmarks.harness.everyday import time_call
from benchmarks.harness.load import HOST
from benchmarks.harness.servers import Dengine
from benchmarks.rivals import nginx, redis
from benchmarks.rivals.names import GLIDE, REDIS_PY
from tests.support.proxies import proxy

VALUE = os.urandom(256)
TASKS = 100
WAIT_MS = 20_000
SYNC = ("--appendfsync", "always", "--auto-aof-rewrite-percentage", "0")
Round = Callable[[], float]  # returns the keys written per second
Put = Callable[[bytes], Awaitable[object]]


class Workloads:
    """Opens clients, and returns a round of each workload on them."""

    def __init__(self, stack: ExitStack, keys: int, seconds: float) -> None:
        self.stack = stack
        self.runner = stack.enter_context(asyncio.Runner(loop_factory=uvloop.new_event_loop))
        self.clients = AsyncExitStack()
        stack.callback(lambda: self.runner.run(self.clients.aclose()))
        self.pairs = {b"user/%011d" % i: VALUE for i in range(keys)}
        self.next_key = cycle(self.pairs).__next__
        self.seconds = seconds

    def blocking(self, call: Callable[[], object], keys: int = 1) -> Round:
        return lambda: keys / time_call(call, self.seconds)

    def tasks(self, put: Put) -> Round:
        async def write(end: float) -> int:
            done = 0
            while not done or time.perf_counter() < end:
                await put(self.next_key())
                done += 1
            return done

        async def rate() -> float:
            began = time.perf_counter()
            counts = await asyncio.gather(*(write(began + self.seconds) for _ in range(TASKS)))
            return sum(counts) / (time.perf_counter() - began)

        return lambda: self.runner.run(rate())

    def dengine_tasks(self, url: str) -> Round:
        db = dengine.AsyncClient(url)
        self.clients.push_async_callback(db.close)
        return self.tasks(lambda key: db.put(key, VALUE))

    def glide_tasks(self, port: int) -> Round:
        opened = self.clients.enter_async_context(redis.open_async_glide(VALUE, port))
        return self.tasks(self.runner.run(opened)["put"])

    def replicated_dengine(self, url: str) -> dict[str, Round]:
        db = self.stack.enter_context(dengine.Client(url))
        return {
            "put": self.blocking(lambda: db.put(self.next_key(), VALUE)),
            "put, 100 tasks": self.dengine_tasks(url),
            "update": self.blocking(partial(db.update, self.pairs), len(self.pairs)),
        }

    def replicated_redis(self, port: int) -> dict[str, Round]:
        from redis import Redis
        from redis.asyncio import Redis as AsyncRedis

        pipe = self.stack.enter_context(Redis(HOST, port)).pipeline(transaction=False)
        db = AsyncRedis(host=HOST, port=port, max_connections=TASKS)
        self.clients.push_async_callback(db.aclose)
        return {
            "put": self.blocking(
                lambda: pipe.set(self.next_key(), VALUE).wait(1, WAIT_MS).execute()
            ),
            "put, 100 tasks": self.tasks(
                lambda key: db.pipeline(False).set(key, VALUE).wait(1, WAIT_MS).execute()
            ),
            "update": self.blocking(
                lambda: pipe.mset(self.pairs).wait(1, WAIT_MS).execute(), len(self.pairs)
            ),
        }


def main() -> None:
    options = program.argument_parser(__doc__, rounds=11, seconds=0.4, keys=20_000).parse_args()
    versions = redis.versions()
    with program.scratch(options) as directory, ExitStack() as stack:
        cluster = stack.enter_context(Dengine(directory / "dengine"))
        urls = {"tasks: put, 100 tasks": cluster.url()}
        if nginx.binary():
            nodes = cluster.nodes.values()
            ports = [node.http for node in nodes] + [node.health for node in nodes]
            front = stack.enter_context(proxy("nginx", ports, directory))
            urls["tasks: put, 100 tasks, through Nginx"] = f"http://{HOST}:{front}"
        if versions:
            primary = stack.enter_context(redis.replicated(directory / "primary", *SYNC))()
            single, _ = stack.enter_context(redis.running(directory / "single", *SYNC))
        work = Workloads(stack, options.keys, options.seconds)
        glide = {GLIDE: work.glide_tasks(single)} if "valkey-glide" in versions else {}
        rounds = {name: {"dengine": work.dengine_tasks(url)} | glide for name, url in urls.items()}
        systems = {"dengine": work.replicated_dengine(cluster.url())}
        if "redis-py" in versions:
            systems[REDIS_PY] = work.replicated_redis(primary)
        for label in systems["dengine"]:
            rounds[f"replicas: {label}"] = {name: each[label] for name, each in systems.items()}
        results = {
            name: program.warm_in_turns(name, options.rounds, each) for name, each in rounds.items()
        }
    program.print_ratios("Keys written, with fsync", results, lambda _: "/s")
    program.save(options, results, versions)


if __name__ == "__main__":
    main()

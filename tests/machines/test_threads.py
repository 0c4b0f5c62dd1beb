"""The node's thread registers callers while the application's loop passes results to others."""

import asyncio
import sys
import time

import dengine
from tests.support.engines import run

CALLERS = 300


class Counter(dengine.Machine):
    def __init__(self):
        self.total = 0

    @dengine.command
    def add(self) -> int:
        self.total += 1
        return self.total


def test_commands_that_commit_at_any_point_of_a_step(tmp_path):
    async def main():
        async with dengine.Engine.open(
            tmp_path / "data", loop="own", machines={"counter": Counter()}
        ) as engine:
            counter = engine.machine("counter")

            async def add_from_another_loop():
                calls = []
                for _ in range(CALLERS):
                    calls.append(counter.add())
                    await asyncio.sleep(0.001)
                return await asyncio.gather(*calls)

            def switch_threads(frame, event, _):
                if event == "c_return" and frame.f_code.co_filename.endswith("async_runner.py"):
                    time.sleep(0.001)

            sys.setprofile(switch_threads)
            try:
                totals = await asyncio.to_thread(asyncio.run, add_from_another_loop())
            finally:
                sys.setprofile(None)
            assert sorted(totals) == list(range(1, CALLERS + 1))

    run(main())

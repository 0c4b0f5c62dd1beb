"""The node's thread registers callers while the application's loop passes results to others."""

import asyncio
import sys
from concurrent.futures import ThreadPoolExecutor

import dengine
from tests.campaigns.threads.tally import Tally
from tests.support.cluster import eventually
from tests.support.engines import run

COMMANDS = 30


def test_commands_that_commit_while_callers_are_woken(tmp_path):
    async def main():
        async with dengine.Engine.open(
            tmp_path / "data", loop="own", machines={"counter": Tally()}
        ) as engine:
            counter = engine.machine("counter")

            async def add():
                return await counter.add()

            def commit_another(frame, event, _):
                """Threads can switch whenever a built-in function returns."""
                is_switch = event == "c_return" and frame.f_code.co_name == "wake_waiters"
                if is_switch and len(calls) < COMMANDS:
                    callers = frame.f_locals["self"].results
                    before = len(callers)
                    calls.append(threads.submit(asyncio.run, add()))
                    eventually("the commit", lambda: len(callers) > before, 10)

            calls = []
            sys.setprofile(commit_another)
            try:
                totals = [await add()]
                totals += [await asyncio.wrap_future(call) for call in calls]
            finally:
                sys.setprofile(None)
            assert sorted(totals) == list(range(1, COMMANDS + 2))

    with ThreadPoolExecutor(COMMANDS) as threads:
        run(main())

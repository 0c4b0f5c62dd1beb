"""`once` when its lock is lost, or its caller is cancelled."""

import asyncio
from typing import Any

import pytest

import dengine
from tests.support.cluster import eventually


def revoke_lock(store):
    ((key, _),) = store.scan("name/once").items
    store._revoke(store.item(key).lease, None)


def test_the_first_stored_result_wins(store):
    def overtaken():
        revoke_lock(store)
        store["name"] = '"other"'
        return "mine"

    assert store.once("name", overtaken, str) == "other"


def test_an_async_function_needs_an_async_store(store):
    with pytest.raises(dengine.errors.RequestError, match="store is blocking"):
        store.once("name", lambda: asyncio.sleep(0), None)


@pytest.mark.long
def test_a_function_that_blocks_the_loop_past_its_lock_still_finishes(tmp_path):
    runs = []

    async def main():
        async with dengine.Engine.open(tmp_path) as engine:

            async def block():
                runs.append(1)
                for key in await engine.keys("name/once"):
                    eventually("the lock expires", lambda key=key: not engine.get_eventual(key), 30)
                return "done"

            return await engine.once("name", block, Any, ttl=1)

    assert (asyncio.run(main()), runs) == ("done", [1])


def test_cancelling_the_caller_cancels_the_function_and_frees_the_lock(tmp_path):
    async def main():
        started, cancelled = asyncio.Event(), asyncio.Event()

        async def hang():
            try:
                started.set()
                await asyncio.Future()
            finally:
                cancelled.set()

        async with asyncio.timeout(60), dengine.Engine.open(tmp_path) as engine:
            caller = asyncio.create_task(engine.once("name", hang, Any, ttl=600))
            await started.wait()
            caller.cancel()
            await cancelled.wait()
            return await engine.once("name", lambda: engine.add("runs"), int)

    assert asyncio.run(main()) == 1

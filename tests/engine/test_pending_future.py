"""A call that has to wait returns a future that behaves like asyncio's. Tests run against both."""

import asyncio
import contextvars
import gc
import weakref

import pytest

from dengine import Engine, errors
from tests.support.engines import others, run, three

WHO = contextvars.ContextVar("who", default="nobody")


@pytest.fixture(params=["uvloop", "asyncio"])
def run_main(request, tmp_path):
    def with_engine(main):
        async def opened():
            async with Engine.open(tmp_path / "n", loop="current") as engine:
                await engine.wait_leader()
                await main(engine)

        run(opened(), request.param == "uvloop")

    return with_engine


@pytest.fixture(params=["asyncio's", "ours"])
def make(request):
    """A factory for futures that soon resolve to False or fail."""

    def asyncios(_, fails=False):
        def end():
            if not future.done():
                future.set_exception(errors.Error("no")) if fails else future.set_result(False)

        loop = asyncio.get_running_loop()
        future = loop.create_future()
        loop.call_soon(loop.call_soon, end)
        return future

    def ours(engine, fails=False):
        return engine.delete("no such key", if_revision=7 if fails else None)

    return ours if request.param == "ours" else asyncios


async def waiting_for(future):
    return await future


def test_state_before_and_after_completion(make, run_main):
    async def main(engine):
        for probe_early in (False, True):
            future = make(engine)
            assert isinstance(future, asyncio.Future)
            assert asyncio.ensure_future(future) is weakref.ref(future)() is future
            assert future.get_loop() is asyncio.get_running_loop()
            assert (future.done(), future.cancelled()) == (False, False)
            assert repr(future) == "<Future pending>"
            for method in (future.result, future.exception) * probe_early:
                with pytest.raises(asyncio.InvalidStateError):
                    method()
            assert await future is await future is future.result() is False
            assert (future.done(), future.exception(), future.cancel()) == (True, None, False)
            assert repr(future) == "<Future finished result=False>"
            with pytest.raises(asyncio.InvalidStateError):
                future.set_result(1)
            future.mine = 5
            assert future.mine == 5
            del future.mine
            assert not hasattr(future, "mine")

    run_main(main)


@pytest.mark.parametrize("names", ["a", "abc"])
def test_callbacks_run_in_order_and_in_their_context(make, run_main, names):
    async def main(engine):
        future, called = make(engine), []
        for name in names:
            WHO.set(name)
            future.add_done_callback(
                lambda given: called.append((WHO.get(), given is future, asyncio.current_task()))
            )
        dropped = make(engine)
        dropped.add_done_callback(called.append)
        assert dropped.remove_done_callback(called.append) == 1
        await dropped
        assert called == [(name, True, None) for name in names]

    run_main(main)


def test_cancelling_a_task_cancels_only_its_future(make, run_main):
    async def main(engine):
        futures = [make(engine) for _ in range(3)]
        tasks = [asyncio.create_task(waiting_for(future)) for future in futures]
        await asyncio.sleep(0)
        tasks[1].cancel("why")
        with pytest.raises(asyncio.CancelledError, match="why"):
            await tasks[1]
        first, second, third = await asyncio.gather(*futures, return_exceptions=True)
        assert (first, type(second), third) == (False, asyncio.CancelledError, False)
        with pytest.raises(asyncio.CancelledError):
            await asyncio.gather(*futures)

    run_main(main)


def test_task_is_cancelled_between_the_result_and_its_wakeup(make, run_main):
    async def main(engine):
        make(engine).add_done_callback(lambda _: task.cancel())
        task = asyncio.create_task(waiting_for(make(engine)))
        await asyncio.wait([task])
        assert task.cancelled()

    run_main(main)


def test_asyncio_functions_accept_it(make, run_main):
    class ByHand:
        def __await__(self):
            steps = make(engines[0]).__await__()
            yield steps.send(None)
            return (yield from steps)

    async def main(engine):
        engines.append(engine)
        assert await asyncio.wait_for(make(engine), 20) is False
        assert await asyncio.shield(make(engine)) is await ByHand() is False
        futures = {make(engine), make(engine)}
        assert await asyncio.wait(futures) == (futures, set())
        assert [await each for each in asyncio.as_completed([make(engine)])] == [False]
        with pytest.raises(errors.Error):
            await make(engine, fails=True)

    engines = []
    run_main(main)


def test_unhandled_errors_reach_the_exception_handler(make, run_main):
    async def main(engine):
        reported = []
        asyncio.get_running_loop().set_exception_handler(
            lambda _, context: reported.append(context["exception"])
        )
        make(engine).add_done_callback(lambda _: 1 / 0)
        await make(engine)
        assert isinstance(reported.pop(), ZeroDivisionError)
        make(engine, fails=True)
        await make(engine)
        await asyncio.sleep(0)
        gc.collect()
        assert isinstance(reported.pop(), errors.Error)

    run_main(main)


def test_thousands_of_results_do_not_starve_the_loop(run_main):
    async def main(engine):
        ended, seen = [], [0]
        for n in range(3000):
            engine.put("k", "v").add_done_callback(lambda _, n=n: ended.append(n))
        while len(ended) < 3000:
            await asyncio.sleep(0)
            assert len(ended) - seen[0] <= 256
            seen[0] = len(ended)
        assert ended == list(range(3000))

    run_main(main)


# ----------------------------------------------------------------------------------- batched reads
@pytest.mark.parametrize("loop", ["own", "current"])
@pytest.mark.long
def test_batched_reads_each_get_their_own_result(tmp_path, loop):
    async def main():
        async with three(tmp_path, loop) as engines:
            leader, _ = others(engines)
            for engine in engines:
                value = b"%d" % engines.index(engine)
                await asyncio.gather(*(leader.put(f"k{n}", value * n) for n in range(0, 600, 2)))
                reads = [engine.get(f"k{n}", n, consistency="linearizable") for n in range(601)]
                reads.pop().cancel()
                assert await asyncio.gather(*reads) == [
                    n if n % 2 else value * n for n in range(600)
                ]
                assert engine.status()["counters"]["reads_waiting"] == 0

    run(main())


@pytest.mark.long
def test_read_never_uses_a_heartbeat_round_that_started_earlier(tmp_path):
    async def main():
        async with three(tmp_path, "current") as engines:
            leader, _ = others(engines)
            raft = leader._driver.core.raft

            async def read(after):
                for _ in range(after):
                    await asyncio.sleep(0)
                sent = raft.round
                await leader.get("k", consistency="linearizable")
                assert raft.confirmed > sent

            await asyncio.gather(*(read(n // 3) for n in range(90)))

    run(main())


def test_batched_reads_count_individually_against_the_limit(tmp_path):
    async def main():
        async with three(tmp_path, "current", limits__waiting_reads=300) as engines:
            leader, followers = others(engines)
            for follower in followers:
                await follower.close()
            reads = [leader.get("k", consistency="linearizable") for _ in range(400)]
            await asyncio.wait(reads[300:])
            assert leader.status()["counters"]["reads_waiting"] == 300
        assert [type(read.exception()) for read in reads] == (
            [errors.ClosedError] * 300 + [errors.OverloadedError] * 100
        )

    run(main())

"""A call that has to wait gives a future that is one as asyncio's own are: both are asked the same.
"""
import asyncio
import contextvars
import gc
import weakref

import pytest

from dengine import Engine, errors
from tests.support.engines import others, run, three

WHO = contextvars.ContextVar("who", default="nobody")


@pytest.fixture(params=["uvloop", "asyncio"])
def go(request, tmp_path):
    def with_engine(main):
        async def opened():
            async with Engine.open(tmp_path / "n", loop="current") as engine:
                await engine.wait_leader()
                await main(engine)

        run(opened(), request.param == "uvloop")

    return with_engine


@pytest.fixture(params=["asyncio's", "ours"])
def make(request):
    """A future that gives False soon, or raises."""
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


def test_what_it_says_before_and_after(make, go):
    async def main(engine):
        for asked in (False, True):
            future = make(engine)
            assert isinstance(future, asyncio.Future)
            assert asyncio.ensure_future(future) is weakref.ref(future)() is future
            assert future.get_loop() is asyncio.get_running_loop()
            assert (future.done(), future.cancelled()) == (False, False)
            assert repr(future) == "<Future pending>"
            for question in (future.result, future.exception) * asked:
                with pytest.raises(asyncio.InvalidStateError):
                    question()
            assert await future is await future is future.result() is False
            assert (future.done(), future.exception(), future.cancel()) == (True, None, False)
            assert repr(future) == "<Future finished result=False>"
            with pytest.raises(asyncio.InvalidStateError):
                future.set_result(1)
            future.mine = 5
            assert future.mine == 5
            del future.mine
            assert not hasattr(future, "mine")

    go(main)


@pytest.mark.parametrize("names", ["a", "abc"])
def test_callbacks_get_it_in_their_order_and_context(make, go, names):
    async def main(engine):
        future, called = make(engine), []
        for name in names:
            WHO.set(name)
            future.add_done_callback(
                lambda given: called.append((WHO.get(), given is future, asyncio.current_task())))
        dropped = make(engine)
        dropped.add_done_callback(called.append)
        assert dropped.remove_done_callback(called.append) == 1
        await dropped
        assert called == [(name, True, None) for name in names]

    go(main)


def test_it_is_cancelled_with_its_task_and_no_other(make, go):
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

    go(main)


def test_a_task_is_cancelled_between_its_result_and_its_turn(make, go):
    async def main(engine):
        make(engine).add_done_callback(lambda _: task.cancel())
        task = asyncio.create_task(waiting_for(make(engine)))
        await asyncio.wait([task])
        assert task.cancelled()

    go(main)


def test_asyncio_takes_it_everywhere(make, go):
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
    go(main)


def test_the_loop_hears_of_errors_that_nobody_takes(make, go):
    async def main(engine):
        heard = []
        asyncio.get_running_loop().set_exception_handler(
            lambda _, context: heard.append(context["exception"]))
        make(engine).add_done_callback(lambda _: 1 / 0)
        await make(engine)
        assert isinstance(heard.pop(), ZeroDivisionError)
        make(engine, fails=True)
        await make(engine)
        await asyncio.sleep(0)
        gc.collect()
        assert isinstance(heard.pop(), errors.Error)

    go(main)


def test_a_loop_does_other_things_between_thousands_of_results(go):
    async def main(engine):
        ended, seen = [], [0]
        for n in range(3000):
            engine.put("k", "v").add_done_callback(lambda _, n=n: ended.append(n))
        while len(ended) < 3000:
            await asyncio.sleep(0)
            assert len(ended) - seen[0] <= 256
            seen[0] = len(ended)
        assert ended == list(range(3000))

    go(main)


@pytest.mark.parametrize("revision", [-1, 1 << 64])
def test_a_number_that_is_no_revision_is_refused_at_once(go, revision):
    async def main(engine):
        with pytest.raises(errors.RequestError, match=f"if_revision={revision} is out of range"):
            engine.put("k", "v", if_revision=revision)
        with pytest.raises(OverflowError):      # as in version 0.1
            engine.delete("k", if_revision=revision)

    go(main)


# ------------------------------------------------------------------------- reads that wait as one
@pytest.mark.parametrize("loop", ["own", "current"])
def test_reads_that_come_together_each_get_their_own_answer(tmp_path, loop):
    async def main():
        async with three(tmp_path, loop) as engines:
            leader, _ = others(engines)
            for engine in engines:
                value = b"%d" % engines.index(engine)
                await asyncio.gather(*(leader.put(f"k{n}", value * n) for n in range(0, 600, 2)))
                reads = [engine.get(f"k{n}", n, consistency="linearizable") for n in range(601)]
                reads.pop().cancel()
                assert await asyncio.gather(*reads) == [
                    n if n % 2 else value * n for n in range(600)]
                assert engine.status()["counters"]["reads_waiting"] == 0

    run(main())


def test_no_read_shares_a_round_that_began_before_it(tmp_path):
    async def main():
        async with three(tmp_path, "current") as engines:
            leader, _ = others(engines)
            raft = leader.driver.core.raft

            async def read(after):
                for _ in range(after):
                    await asyncio.sleep(0)
                sent = raft.round
                await leader.get("k", consistency="linearizable")
                assert raft.confirmed > sent

            await asyncio.gather(*(read(n // 3) for n in range(90)))

    run(main())


def test_reads_that_wait_as_one_are_counted_and_refused_one_by_one(tmp_path):
    async def main():
        async with three(tmp_path, "current", limits__waiting_reads=300) as engines:
            leader, followers = others(engines)
            for follower in followers:
                await follower.close()
            reads = [leader.get("k", consistency="linearizable") for _ in range(400)]
            await asyncio.wait(reads[300:])
            assert leader.status()["counters"]["reads_waiting"] == 300
        assert [type(read.exception()) for read in reads] == (
            [errors.ClosedError] * 300 + [errors.OverloadedError] * 100)

    run(main())

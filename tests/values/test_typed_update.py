"""`update` of a typed view writes in batches, with the outcome of one write for each pair."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import FrozenInstanceError, dataclass
from types import SimpleNamespace

import pytest

import dengine
from dengine import errors
from tests.support.cluster import Cluster
from tests.support.engines import run

NUMBERS = {str(i): i for i in range(25_000)}


@pytest.fixture
def store(tmp_path):
    with dengine.open(tmp_path / "s", strategy="MemFirst") as opened:
        yield opened


@pytest.mark.parametrize("kind", [dict, list, tuple, iter, lambda pairs: pairs])
def test_any_iterable_is_batched(store, kind):
    (view := store.typed("n/", int)).update(kind(NUMBERS.items()))
    assert (dict(view.items()), store.revision) == (NUMBERS, 3)


def test_a_batch_is_bounded_by_its_bytes(store):
    def pairs():
        for number in range(40):
            yield str(number), bytes(1 << 20)
            revisions.add(other.submit(lambda: store.revision).result())

    revisions = set()
    with ThreadPoolExecutor(1) as other:  # a call in another thread writes no pairs
        store.typed("n/", bytes, codec="msgpack").update(pairs())
    assert len(revisions) == 3


def test_a_failure_that_the_iterable_catches_still_ends_the_update(store):
    def pairs():
        yield from [("a", 1), ("b" * 5000, 2)]
        with suppress(errors.Error):
            store.get("a")
        yield "c", 3

    view = store.typed("n/", int)
    with pytest.raises(errors.PartialWriteError, match="1 key was written"):
        view.update(pairs())
    assert dict(view.items()) == {"a": 1}


def test_a_validator_may_use_the_store(store):
    @dataclass
    class Order:
        customer: str

        def __post_init__(self):
            assert self.customer in store

    store["ann"] = "1"
    (view := store.typed("o/", Order)).update(zip("abc", [Order("ann")] * 3, strict=True))
    assert list(view) == ["a", "b", "c"]


@pytest.mark.parametrize(
    "kind",
    ["store", *(pytest.param(each, marks=pytest.mark.long) for each in ("directory", "client"))],
)
def test_the_iterable_may_use_another_object(store, tmp_path, kind):
    seen, view = [], store.typed("n/", int)
    with ExitStack() as stack:
        if kind == "store":
            other = dengine.open(tmp_path / "other", strategy="MemFirst")
        elif kind == "directory":
            other = dengine.connect(tmp_path / "other")
        else:
            cluster = stack.enter_context(Cluster(tmp_path, 1))
            other = dengine.Client(f"127.0.0.1:{cluster.nodes[1].http}")
        stack.enter_context(other)
        elsewhere = stack.enter_context(ThreadPoolExecutor(1))

        def pairs():
            yield "a", 1
            other.get("a")
            seen.append(elsewhere.submit(view.get, "a").result())

        view.update(pairs())
    assert seen == [1]


@pytest.mark.parametrize("kind", [SystemExit, KeyboardInterrupt])
@pytest.mark.parametrize("last", ["b", "b" * 5000], ids=["written", "refused"])
def test_an_exit_of_the_iterable_keeps_its_pairs(store, kind, last):
    def pairs():
        yield from [("a", 1), (last, 2)]
        raise kind

    view = store.typed("n/", int)
    with pytest.raises(kind):
        view.update(pairs())
    assert list(view) == (["a", "b"] if last == "b" else ["a"])


def test_an_error_that_takes_no_notes_keeps_the_pairs(store):
    @dataclass(frozen=True)
    class BadRowError(Exception):
        pass

    def pairs():
        yield "a", 1
        raise BadRowError

    view = store.typed("n/", int)
    with pytest.raises((BadRowError, FrozenInstanceError)):  # `contextlib` sets its traceback
        view.update(pairs())
    assert list(view) == ["a"]


def test_a_wrapper_without_private_methods_gets_one_write_for_each_pair(store):
    wrapper = SimpleNamespace(get=store.get, put=store.put)
    view = dengine.Typed(wrapper, "n/", int, "json")
    view.update(("sum", view.get("sum", 0) + i) for i in range(5))
    assert view["sum"] == 10


@pytest.mark.parametrize("bad", [("b", "text"), ("b" * 5000, 2), (2, 2), ("\ud800", 2), ("b",)])
def test_pairs_before_a_bad_one_are_written(store, bad):
    view = store.typed("n/", int)
    with pytest.raises((errors.PartialWriteError, TypeError, ValueError)) as caught:
        view.update([("a", 1), ("a", 2), ("aa", 3), bad, ("c", 4)])
    assert not isinstance(caught.value, errors.RequestError)
    assert dict(view.items()) == {"a": 2, "aa": 3}


@pytest.mark.long
def test_batches_fit_the_limits_of_a_server(tmp_path):
    async def main():
        async with dengine.AsyncClient(url) as client:
            await client.typed("a/", str).update(texts)

    texts = {str(i): "x" * 3000 for i in range(100)}
    settings = {"limits.value_bytes": 4096, "http.max_body_bytes": 65536}
    with Cluster(tmp_path, 1, "MemFirst", settings=settings) as cluster:
        url = f"127.0.0.1:{cluster.nodes[1].http}"
        run(main())
        with dengine.Client(url) as client:
            with pytest.raises(errors.PartialWriteError, match="100 keys were written"):
                client.typed("b/", str).update(texts, large="x" * 5000, later="")
            assert dict(client.typed("a/").items()) == dict(client.typed("b/").items()) == texts

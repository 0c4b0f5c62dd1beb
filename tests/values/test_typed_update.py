"""`update` of a typed view writes in batches, with the outcome of one write for each pair."""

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


@pytest.mark.parametrize("kind", [dict, list, tuple, lambda pairs: pairs])
def test_containers_are_batched(store, kind):
    (view := store.typed("n/", int)).update(kind(NUMBERS.items()))
    assert (dict(view.items()), store.revision) == (NUMBERS, 3)


def test_generator_reads_its_earlier_writes(store):
    view = store.typed("n/", int)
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

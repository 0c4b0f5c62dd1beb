"""How the backends close their store, and open it again."""

import shutil
from contextlib import suppress

import pytest

import dengine
from dengine.contrib import apscheduler, cachelib, django, huey, limits
from tests.support.cluster import eventually

pytestmark = pytest.mark.long

URL = "file:data?strategy=MemFirst"


@pytest.fixture
def backends(tmp_path, monkeypatch):
    """Each backend, with a call that is true if its store is empty."""
    monkeypatch.chdir(tmp_path)
    made = {
        django.DengineCache(URL, {}): lambda cache: cache.add("k", 1),
        cachelib.DengineCache(URL): lambda cache: cache.add("k", 1),
        limits.DengineStorage(f"dengine+{URL}"): lambda counts: counts.incr("k", 600) == 1,
        huey.DengineStorage(url=URL): lambda tasks: tasks.put_if_empty("k", b""),
        apscheduler.DengineJobStore(URL): lambda jobs: jobs.store.add("jobs") == 1,
    }
    assert all(call(backend) for backend, call in made.items())
    yield made
    for backend in made:
        backend.disconnect()


def test_the_last_backend_to_close_stops_the_node(backends):
    cache, *others = backends
    store = cache.store
    for backend in backends:
        backend.close()
    assert store.get("jobs") == b"1"  # Django calls `close` after every request
    cache.disconnect()
    dengine.open("data", lock_timeout=0).close()
    assert not any(backends[backend](backend) for backend in (*others, cache))


def test_a_removed_directory_is_created_again(backends, tmp_path, monkeypatch):
    def is_empty(backend):
        with suppress(dengine.errors.Error):
            return backends[backend](backend)

    (tmp_path / "elsewhere").mkdir()
    monkeypatch.chdir("elsewhere")
    for first in (0, 2):  # a cache notices in another way than the others
        shutil.rmtree(tmp_path / "data")
        for backend in list(backends)[first:]:
            eventually("it works again", lambda backend=backend: is_empty(backend), 60)
    assert not list((tmp_path / "elsewhere").iterdir())

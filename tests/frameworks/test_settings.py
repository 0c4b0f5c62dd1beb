"""The cache backends honour their frameworks' settings, or name those that they do not."""

from importlib.metadata import version

import pytest
from flask import Flask
from flask_caching import Cache as FlaskCache

from dengine.cache import _entries
from dengine.contrib import cachelib, django, flask_caching, limits
from dengine.contrib._backend import warn_once
from dengine.errors import UnavailableError
from tests.frameworks.stores import store_at
from tests.frameworks.upstream import cluster_url
from tests.support.cluster import Cluster, eventually


class Derived(flask_caching.DengineCache):
    pass


class WronglyDerived(cachelib.DengineCache):
    pass


def flask_cache(kind, url, **config):
    return FlaskCache(
        Flask(__name__),
        config={
            "CACHE_TYPE": f"{kind.__module__}.{kind.__name__}",
            "CACHE_OPTIONS": {"url": url},
            **config,
        },
    )


@pytest.mark.parametrize("kind", [flask_caching.DengineCache, Derived])
def test_each_flask_key_prefix_is_a_separate_cache(url, kind):
    shop, blog = (flask_cache(kind, url, CACHE_KEY_PREFIX=name) for name in ("shop", "blog"))
    cachelib.DengineCache(url).set("home", "default")
    shop.set("home", "shop")
    assert blog.get("home") is None
    blog.clear()
    assert (shop.get("home"), flask_cache(kind, url).get("home")) == ("shop", "default")


@pytest.mark.skipif(version("flask-caching") < "2.5", reason="it takes no class of cachelib")
def test_settings_without_an_effect_are_named(caplog):
    warn_once.cache_clear()
    flask_cache(cachelib.DengineCache, "data")
    assert not caplog.text
    for _ in range(2):
        flask_cache(cachelib.DengineCache, "data", CACHE_KEY_PREFIX="shop")
        django.DengineCache("data", {"OPTIONS": {"MAX_ENTRIES": 5}})
        limits.DengineStorage("dengine+file:data", socket_timeout=5)
    for name in ("CACHE_KEY_PREFIX", "MAX_ENTRIES", "socket_timeout"):
        assert caplog.text.count(name) == 1
    with pytest.raises(TypeError, match="CACHE_TYPE must derive"):
        flask_cache(WronglyDerived, "data")


@pytest.mark.long
def test_expired_entries_of_an_unused_key_prefix_are_removed(url, monkeypatch):
    def is_clean():
        current.set("k", 1)
        return not store_at(url).count("django/old/")

    monkeypatch.setattr(_entries, "CLEANUP_S", 0)
    old, kept, current = (
        django.DengineCache(url, {"KEY_PREFIX": name}) for name in ("old", "kept", "current")
    )
    kept.set("k", 1)
    store_at(url).put("django/other/i/0", "not a cache")
    eventually(
        "they are set",
        lambda: (
            old.set_many(dict.fromkeys(range(200)), 0.5) or store_at(url).count("django/old/i/")
        ),
        60,
    )
    eventually("they are removed", is_clean, 60)
    assert (kept.get("k"), store_at(url).count("django/other/")) == (1, 1)


def test_set_many_tells_which_values_are_too_large(url):
    values = {"a": 1, "b": bytes(5000), "c": 3}
    for cache, result in [
        (django.DengineCache(url, {"OPTIONS": {"MAX_BYTES": 5000}}), ["b"]),
        (cachelib.DengineCache(url, max_bytes=5000), ["a", "c"]),
    ]:
        cache.set("b", "old")
        assert cache.set_many(values) == result
        assert list(map(cache.get, values)) == [1, None, 3]


@pytest.mark.long
def test_ignore_exceptions_bypasses_a_cluster_without_a_quorum(tmp_path, monkeypatch):
    params = {"OPTIONS": {"IGNORE_EXCEPTIONS": True}}
    with Cluster(tmp_path) as cluster:
        url = cluster_url(cluster).partition("?")[0]
        cache, strict = (
            django.DengineCache(url, params),
            django.DengineCache(f"{url}?timeout=0.1", {}),
        )
        eventually("it is cached", lambda: cache.set("k", 1) or cache.get("k"), 60)
        for node in (1, 2):
            cluster.kill(node)
        assert cache.set_many({"other": 1}) == ["other"]
        later = django.DengineCache(url, params)  # of another request
        monkeypatch.setattr(later, "_call", lambda *_: pytest.fail("it waits for the store"))
        assert [later.get("k", 5), later.get_many(["k"]), later.get_or_set("k", 6)] == [5, {}, 6]
        assert not any(
            [
                later.set("k", 2),
                later.add("k", 2),
                later.incr("k"),
                later.touch("k"),
                later.has_key("k"),
                later.delete("k"),
                later.clear(),
            ]
        )
        with pytest.raises(UnavailableError):
            strict.set("other", 2)
        cluster.restart(1)
        eventually("it is used again", lambda: cache.get("k") == 1, 60)
        cache.disconnect()
        strict.disconnect()

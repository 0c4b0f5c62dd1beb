"""Memoized calls whose arguments differ only in order, or whose captured values change."""

import asyncio
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from types import ModuleType

import pytest
from pydantic import BaseModel

import dengine
from dengine.cache._keys import Keys
from tests.support.cluster import eventually

AB, BA = {"a": 1, "b": 2}, {"b": 2, "a": 1}


@dataclass
class Query:
    columns: dict


class Open(BaseModel, extra="allow"):
    pass


@pytest.mark.parametrize("wrap", [dict, lambda each: [each], Query, lambda each: Open(**each)])
def test_the_order_of_a_dict_counts(store, wrap):
    show = dengine.Cache(store).memoize()(text_of)
    arguments = [wrap(each) for each in (AB, BA, AB)]
    assert [*map(show, arguments)] == [*map(repr, arguments)]
    assert store.count("cache/k/") == 2


def text_of(argument):
    return repr(argument)


@pytest.mark.parametrize("value", [1, [1]])
def test_the_order_of_keywords_counts_if_the_function_sees_it(store, value):
    @dengine.Cache(store, prefix="seen/").memoize()
    def names(**named):
        return [*named]

    @dengine.Cache(store, prefix="unseen/").memoize()
    def pair(a, b):
        return [a, b]

    assert [names(a=value, b=2), names(b=2, a=value)] == [["a", "b"], ["b", "a"]]
    assert pair(a=value, b=2) == pair(b=2, a=value)
    assert store.count("unseen/k/") == 1


def test_ordered_keys_differ_from_those_that_the_previous_release_uses_for_any_order():
    def call(*args, **named): ...

    keys = Keys(call, None)
    assert "dict('a':1,'b':2)" not in keys.key((AB,), {})
    assert "[('a', 1), ('b', 2)]" not in keys.key((), AB)


def pricing(cache, rates, meanwhile=lambda: None):
    @cache.memoize()
    def price(n):
        meanwhile()
        return n * rates["eur"]

    return price


def test_a_result_is_not_stored_under_a_value_that_has_changed(store):
    cache, rates = dengine.Cache(store), {"eur": 5}
    price = pricing(cache, rates)
    assert price(2) == 10
    rates["eur"] = 10
    assert (price(1), store.count("cache/k/")) == (10, 1)
    assert pricing(cache, {"eur": 5})(1) == 5
    assert (price(1), price(2), store.count("cache/k/")) == (10, 20, 4)
    assert (pricing(cache, {"eur": 10})(2), store.count("cache/k/")) == (20, 4)


def test_nor_under_one_that_changes_while_the_function_runs(tmp_path):
    def pricing(cache, rates):
        @cache.memoize()
        async def price(n):
            started.set()
            await changed.wait()
            return n * rates["eur"]

        return price

    async def main():
        async with dengine.Engine.open(tmp_path) as engine:
            cache, rates = dengine.AsyncCache(engine), {"eur": 5}
            running = asyncio.ensure_future(pricing(cache, rates)(1))
            await started.wait()
            rates["eur"] = 10
            changed.set()
            return await running, await pricing(cache, {"eur": 5})(1)

    started, changed = asyncio.Event(), asyncio.Event()
    assert asyncio.run(main()) == (10, 5)


def test_nor_under_a_variable_that_is_assigned_while_the_function_runs(store):
    @dengine.Cache(store).memoize()
    def price():
        with ThreadPoolExecutor(1) as pool:
            pool.submit(hooks.change).result()
        return rate

    def change():
        nonlocal rate
        rate = 10

    rate, hooks = 5, threading.Event()  # the key covers no attribute of this object
    hooks.change = change
    assert price() == 10
    rate, hooks.change = 5, int
    assert price() == 5


@pytest.mark.parametrize(
    ("cell", "change"),
    [
        ("R = [5]\ndef price(n, _): return n * R[0]", "R[0] = 10"),
        ("class S: ...\n(s := S()).r = 5\ndef price(n, _): return n * s.r", "s.r = 10"),
        ("class A: r = 5\ndef price(n, kind): return n * kind.r", "A.r = 10"),
    ],
)
def test_a_change_in_a_notebook_does_not_reach_its_next_session(store, monkeypatch, cell, change):
    def session():
        monkeypatch.setattr("dengine.cache._keys._names", set())  # as in a new process
        monkeypatch.setitem(sys.modules, "__main__", notebook := ModuleType("__main__"))
        exec(f"A = 0\n{cell}", vars(notebook))
        return notebook, dengine.Cache(store).memoize()(notebook.price)

    notebook, price = session()
    assert price(2, notebook.A) == 10
    exec(change, vars(notebook))
    assert price(1, notebook.A) == 10
    notebook, price = session()
    assert (price(1, notebook.A), price(2, notebook.A), store.count("cache/k/")) == (5, 10, 2)


def test_a_function_that_changes_its_own_values_is_cached_for_its_process(store):
    calls = []

    @dengine.Cache(store).memoize()
    def fibonacci(n):
        calls.append(n)
        return n if n < 2 else fibonacci(n - 1) + fibonacci(n - 2)

    assert (fibonacci(10), fibonacci(10), len(calls)) == (55, 55, 11)


def test_its_waiting_callers_get_the_result(store):
    calls = []

    @dengine.Cache(store).memoize()
    def load():
        calls.append(None)
        eventually("all callers wait", lambda: store.count("cache/l/") == 3, 60)
        return len(calls)

    with ThreadPoolExecutor(3) as pool:
        assert list(pool.map(lambda _: load(), range(3))) == [1, 1, 1]

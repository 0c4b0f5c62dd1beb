"""The keys and results of memoized functions."""
import subprocess
import sys
from collections import OrderedDict, defaultdict
from dataclasses import dataclass
from decimal import Decimal

import pytest

import dengine
from dengine import errors


@dataclass
class Cat:
    name: str


@dataclass
class Dog:
    name: str


def test_memoize_tells_similar_arguments_apart(store):
    arguments = [1, 1.0, True, "1", b"1", Decimal(1), [1], (1,), {1}, {1: 1}, None, Cat("a"),
                 Dog("a"), [Cat("a")], "1, 2", (1, 2)]
    calls = []

    @dengine.Cache(store).memoize()
    def number(argument):
        calls.append(argument)
        return len(calls) - 1

    assert [number(each) for each in arguments * 2] == [*range(len(arguments))] * 2
    with pytest.raises(errors.ArgumentError, match="pass key="):
        number(object())


def test_memoize_tells_closures_and_wrappers_apart(store):
    def times(factor):
        def scaled(n):
            return n * factor
        return scaled

    def without_wraps(function):
        def wrapper(n):
            return function(n)
        return wrapper

    functions = [times(2), times(3), without_wraps(times(4)), without_wraps(times(5))]
    assert [dengine.Cache(store).memoize()(each)(1) for each in functions] == [2, 3, 4, 5]


def test_memoize_keeps_captured_values_out_of_the_store(store):
    password = "hunter2"

    @dengine.Cache(store).memoize()
    def length():
        return len(password)

    assert (length(), len(list(store.keys("cache/k/")))) == (7, 1)
    assert password not in repr(list(store.items()))


def test_memoize_tells_scripts_apart(tmp_path):
    def output(name, result):
        (tmp_path / name).write_text(f"""import dengine
with dengine.open("data") as store:
    @dengine.Cache(store).memoize()
    def load():
        return {result}
    print(load())""")
        return int(subprocess.check_output([sys.executable, name], cwd=tmp_path))

    assert [output("a.py", 1), output("b.py", 2), output("a.py", 3)] == [1, 2, 1]


def test_memoize_tells_the_contents_of_dict_subclasses_apart(store):
    @dengine.Cache(store).memoize()
    def show(argument):
        return repr(argument)

    arguments = [defaultdict(list, pets=[Cat("a")]), defaultdict(list, pets=[Dog("a")]),
                 OrderedDict(a=b"x"), OrderedDict(a="eA=="),
                 OrderedDict(a=1, b=2), OrderedDict(b=2, a=1)]
    assert [show(each) for each in arguments] == [repr(each) for each in arguments]


def test_memoize_with_a_key_and_a_changed_result_type(store, caplog):
    cache = dengine.Cache(store)

    @cache.memoize(key=lambda name: f"pet/{name}")
    def old(name) -> int:
        return 7

    @cache.memoize(key=lambda name: f"pet/{name}")
    def new(name: "Unknown") -> "Cat":  # noqa: F821
        return Cat(name)

    assert (old("tom"), new("tom")) == (7, Cat("tom"))
    assert "ignoring the cached value of 'pet/tom'" in caplog.text
    assert cache.delete("pet/tom")


def test_memoize_returns_a_result_that_is_too_large_to_keep(store):
    @dengine.Cache(store, max_bytes=1000).memoize()
    def page() -> bytes:
        return bytes(2000)

    assert page() == bytes(2000)


def test_memoize_rejects_what_it_cannot_cache(store):
    async def coroutine():
        pass

    for function in (lambda: 1, "".upper, coroutine):
        with pytest.raises(errors.ArgumentError):
            dengine.Cache(store).memoize()(function)

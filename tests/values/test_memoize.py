"""The keys and results of memoized functions."""

import abc
import asyncio
import enum
import gc
import os
import pickle
import shutil
import subprocess
import sys
import threading
import tracemalloc
import weakref
from collections import OrderedDict, defaultdict, namedtuple
from concurrent.futures import ThreadPoolExecutor
from copy import deepcopy
from dataclasses import dataclass, field, make_dataclass
from datetime import datetime
from decimal import Decimal
from enum import Enum
from functools import partial, wraps
from types import ModuleType
from zoneinfo import ZoneInfo

import numpy
import pytest
from hypothesis import given, settings

import dengine
from dengine import errors
from dengine.cache._keys import Keys, examine_code
from tests.support.cluster import eventually
from tests.values.strategies import SIMILAR, nest, nestings, quickly

WAIT_S = 60


@dataclass
class Cat:
    name: str


@dataclass
class Dog:
    name: str


def test_memoize_tells_similar_arguments_apart(store):
    arguments = [
        1,
        1.0,
        True,
        "1",
        b"1",
        Decimal(1),
        [1],
        (1,),
        {1},
        {1: 1},
        None,
        Cat("a"),
        Dog("a"),
        [Cat("a")],
        "1, 2",
        (1, 2),
    ]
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


@pytest.mark.long
def test_memoize_tells_scripts_apart(tmp_path):
    def output(name, result):
        (tmp_path / name).write_text(f"""import dengine
with dengine.open("data") as store:
    @dengine.Cache(store).memoize()
    def load():
        return {result}
    print(load())""")
        return int(subprocess.check_output([sys.executable, name], cwd=tmp_path))

    assert [output("a.py", 1), output("b.py", 2), output("a.py", 3)] == [1, 2, 3]


def test_memoize_tells_the_contents_of_dict_subclasses_apart(store):
    @dengine.Cache(store).memoize()
    def show(argument):
        return repr(argument)

    arguments = [
        defaultdict(list, pets=[Cat("a")]),
        defaultdict(list, pets=[Dog("a")]),
        OrderedDict(a=b"x"),
        OrderedDict(a="eA=="),
        OrderedDict(a=1, b=2),
        OrderedDict(b=2, a=1),
    ]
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
    assert "ignoring the cached value of 'cache/k/pet/…'" in caplog.text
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


@settings(quickly, max_examples=25)
@given(containers=nestings)
@pytest.mark.long
def test_keys_are_equal_exactly_if_the_values_are(containers):
    def keys_with(value):
        def closure():
            return value

        def default(*, argument=value):
            return argument

        return [
            Keys(nest, None).key((value,), {}),
            Keys(nest, None).key((), {"a": value}),
            Keys(closure, None).key((), {}),
            Keys(default, None).key((), {}),
        ]

    values = [
        nest(containers, int, each)[1]
        for each in (
            *SIMILAR,
            numpy.zeros(2),
            numpy.zeros((2, 1)),
            partial(pow, 2),
            partial(pow, 3),
            Cat,
            Dog,
            *(datetime(2000, 1, 1, tzinfo=ZoneInfo(zone)) for zone in ("UTC", "Europe/London")),
        )
    ]
    keys = [key for value in values for key in keys_with(value)]
    assert len(set(keys)) == len(keys)
    assert keys == [key for value in values for key in keys_with(deepcopy(value))]


@dataclass
class Tree:
    children: list

    def __post_init__(self):
        for child in self.children:
            child.parent = self

    def __getattr__(self, name):
        raise KeyError(name)


class Rows(list):
    pass


def test_keys_of_values_with_cycles_and_shared_parts():
    def values():
        shared, outer, inner, rows = Tree([]), [[]], [[]], Rows([1])
        for _ in range(30):
            shared = Tree([shared, shared])
        outer[0].append(outer)
        inner[0].append(inner[0])
        rows.lock = lock
        return [shared, *shared.children[:1], outer, inner, rows, Rows([2])]

    lock = threading.Lock()
    keys = [Keys(nest, None).key((each,), {}) for each in values() + values()]
    assert (keys[:6], len(set(keys))) == (keys[6:], 6)


def test_an_object_without_a_value_hides_nothing_beside_it():
    def key_in_new_process(language):
        options = {"language": language, "lock": threading.Lock()}

        def load(options=options):
            pass

        keys = Keys(load, None)
        keys.is_unique = True  # as for a module's function
        return keys.key((), {})

    assert key_in_new_process("en") == key_in_new_process("en") != key_in_new_process("de")


def test_a_captured_variable_counts_with_its_current_value(store):
    runs = 0

    @dengine.Cache(store).memoize()
    def scaled(n):
        nonlocal runs
        runs += 1
        return n * factor

    factor = 2
    assert (scaled(1), scaled(1), runs) == (2, 2, 1)
    factor = 3
    assert (scaled(1), scaled(1), runs) == (3, 3, 2)


def test_captured_objects_without_a_value_are_told_apart(store, caplog):
    class Connection:
        queries = 0

    def query(connection):
        connection.queries += 1
        return id(connection)

    def bound_to(connection):
        return dengine.Cache(store).memoize()(wraps(query)(lambda: query(connection)))

    connections = [Connection(), Connection()] * 2
    assert [bound_to(each)() for each in connections] == [*map(id, connections)]
    assert [each.queries for each in connections] == [1] * 4
    assert caplog.text.count("other processes cannot use") == 1


@pytest.mark.long
def test_notebooks_share_the_results_of_equal_functions_only(tmp_path):
    def output(table, method):
        return subprocess.check_output(
            [
                sys.executable,
                "-c",
                f"""import dengine
with dengine.open("data") as store:
    table = {table!r}
    @dengine.Cache(store).memoize()
    def load(columns):
        print("ran", "x" in {{"x", "y", "z"}}, end=" ")
        return table.{method}()
    print(load({{*"abcdef"}}), end="")""",
            ],
            cwd=tmp_path,
            text=True,
        )

    assert [
        output("a", "upper"),
        output("a", "lower"),
        output("b", "upper"),
        output("a", "upper"),
    ] == ["ran True A", "ran True a", "ran True B", "A"]


@pytest.mark.long
def test_notebooks_tell_globals_apart_that_have_no_equality(tmp_path):
    code = """if True:
        import sys, dengine
        class Table: ...
        (table := Table()).name = sys.argv[1]
        with dengine.open("data") as store:
            @dengine.Cache(store).memoize()
            def load(): return print(end="ran ") or table.name
            print(end=load())"""
    found = [subprocess.check_output([sys.executable, "-c", code, n], cwd=tmp_path) for n in "aba"]
    assert found == [b"ran a", b"ran b", b"a"]


@pytest.mark.parametrize(
    ("cell", "expression"),
    [
        ("class S: x = {}", "S.x"),
        ("class S: x = [{}]", "S.x[0]"),
        ("class B: x = {}\nclass S(B): ...", "S.x"),
        ("class S:\n class Inner: x = {}", "S.Inner.x"),
        ("class S:\n @classmethod\n def f(cls): return {}", "S.f()"),
        ("class S:\n @property\n def x(self): return {}", "S().x"),
        ("X = {}\nclass S:\n def f(self): return X", "S().f()"),
        ("class S:\n def f(self): return {}\ns = S()", "s.f()"),
        ("@dataclass(slots=True)\nclass S: x: int = {}", "S().x"),
        ("@dataclass\nclass S: x: int = field(default_factory=lambda: {})", "S().x"),
        ("class S(enum.Enum):\n A = 0\n def f(self): return {}", "S.A.f()"),
        ("@dataclass\nclass S:\n def f(self): return {}\nARGUMENT = S()", "argument.f()"),
        ("class S(abc.ABC): x = {}\nARGUMENT = S", "argument.x"),
    ],
)
def test_a_notebooks_class_counts_with_its_body(store, monkeypatch, cell, expression):
    def run(number):
        monkeypatch.setattr("dengine.cache._keys._names", set())  # as in a new process
        notebook = ModuleType("__main__")
        monkeypatch.setitem(sys.modules, "__main__", notebook)
        vars(notebook).update(abc=abc, enum=enum, dataclass=dataclass, field=field, ARGUMENT=0)
        exec(f"{cell.format(number)}\ndef load(argument): return {expression}", vars(notebook))
        return dengine.Cache(store).memoize()(notebook.load)(notebook.ARGUMENT)

    assert ([run(1), run(2), run(1)], store.count("cache/k/")) == ([1, 2, 1], 2)


def test_two_functions_with_one_key_get_their_own_results(store):
    cache = dengine.Cache(store)
    lower, upper = map(cache.memoize(key=str), (str.lower, str.upper))
    cache.set("Primed", "by hand")
    assert (lower("Ab"), cache.get("Ab"), upper("Primed")) == ("ab", "ab", "by hand")
    assert (upper("Ab"), lower("Ab"), cache.memoize(key=str)(lambda t: upper(t) * 2)("c")) == (
        "AB",
        "ab",
        "CC",
    )
    assert (cache.delete("Ab"), upper("Ab")) == (True, "AB")


def test_the_result_of_another_programs_function_is_a_miss(tmp_path):
    subprocess.run(
        [
            sys.executable,
            "-c",
            """import dengine
with dengine.open(".") as store:
    dengine.Cache(store).memoize(key=str)(str.swapcase)("Ab")""",
        ],
        cwd=tmp_path,
        check=True,
    )
    with dengine.open(tmp_path) as store:
        assert dengine.Cache(store).memoize(key=str)(str.upper)("Ab") == "AB"


@pytest.mark.parametrize("is_async", [False, True])
def test_after_a_failure_the_waiters_run_side_by_side(tmp_path, is_async):
    first, together = threading.Lock(), threading.Barrier(3)

    def fail():
        if first.acquire(blocking=False):
            eventually("all callers wait", lambda: store.count("cache/l/") == 4, WAIT_S)
        else:
            together.wait(WAIT_S)
        raise errors.UnavailableError("of another store")

    async def call_async():
        async with dengine.connect_async(tmp_path) as engine:
            await dengine.AsyncCache(engine).memoize(key=str)(partial(asyncio.to_thread, fail))()

    with dengine.connect(tmp_path) as store, ThreadPoolExecutor(4) as pool:
        calls = [
            pool.submit(asyncio.run, call_async())
            if is_async
            else pool.submit(dengine.Cache(store).memoize(key=str)(fail))
            for _ in range(4)
        ]
        assert {str(each.exception()) for each in calls} == {"of another store"}


def test_a_waiter_that_runs_without_the_lock_stores_nothing(store):
    cache, prices = dengine.Cache(store), iter(range(9))

    @cache.memoize(key=lambda: "price")
    def price():
        if (found := next(prices)) == 0:
            eventually("the other caller waits", lambda: store.count("cache/l/") == 2, WAIT_S)
            raise ConnectionError
        if found == 1:
            cache.delete("price")
        return found

    with ThreadPoolExecutor(2) as pool:
        for _ in range(2):
            pool.submit(price)
    assert [price(), price()] == [2, 2]


def test_the_function_runs_without_a_store_that_does_not_respond(closed, caplog):
    async def call_async():
        async with dengine.connect_async(url) as client:
            function = dengine.AsyncCache(client).memoize()(asyncio.sleep)
            return [await function(0, 1), await function(0, 2)]

    with dengine.connect(url := f"{closed}?timeout=0.05") as client:
        function = dengine.Cache(client).memoize(key=str)(abs)
        assert [function(-1), function(-2)] == asyncio.run(call_async()) == [1, 2]
    assert caplog.text.count("is not cached") == 2


def test_arguments_are_not_logged(store, caplog):
    @dengine.Cache(store, max_bytes=10_000).memoize()
    def report(api_key: str) -> bytes:
        return bytes(20_000)

    report("s3cret/s3cret")
    assert "report is not cached" in caplog.text
    assert "s3cret" not in caplog.text


def test_a_deep_recursion(store):
    @dengine.Cache(store).memoize()
    def depth(n):
        return n and 1 + depth(n - 1)

    assert depth(400) == 400


def test_stop_iteration_reaches_the_caller(store):
    def first():
        return next(iter([]))

    for call in (dengine.Cache(store).memoize()(first), partial(store.once, "first", first, int)):
        with pytest.raises(StopIteration):
            call()
    assert not store


@pytest.mark.long
def test_an_async_handle_can_be_entered_again(tmp_path):
    handle = dengine.connect_async(tmp_path / "data")

    @dengine.AsyncCache(handle).memoize()
    async def token():
        return os.urandom(8)

    async def two_lifespans():
        async with handle:
            first = await token()
        async with handle:
            assert await token() == first
        return first

    first = asyncio.run(two_lifespans())
    shutil.rmtree(tmp_path / "data")
    assert asyncio.run(two_lifespans()) != first


@pytest.mark.long
def test_joblib_can_send_a_scripts_functions_and_classes(tmp_path):
    (tmp_path / "script.py").write_text("""import dataclasses, enum, os, dengine, joblib
Role = enum.Enum("Role", {"ADMIN": "admin"})
@dataclasses.dataclass
class User:
    role: Role
    made_by: int
store = dengine.connect("data")
store.typed("users/", list[User])
@dengine.Cache(store).memoize()
def load(n) -> "Result":
    return User(Role.ADMIN, os.getpid())
Result = User  # which is not sent, since the body does not use it
load(0)
users = joblib.Parallel(2)(map(joblib.delayed(load), range(2)))
print([user.made_by == os.getpid() for user in users], users == [load(0), load(1)])""")
    assert subprocess.check_output([sys.executable, "script.py"], cwd=tmp_path) == (
        b"[True, False] True\n"
    )


@pytest.mark.long
def test_runs_with_different_connections_as_defaults_share_no_result(tmp_path):
    script = tmp_path / "report.py"
    script.write_text("""import sqlite3, sys, dengine
with dengine.open(sys.argv[1]) as store:
    @dengine.Cache(store).memoize()
    def file_of(database=sqlite3.connect(sys.argv[2])):
        return database.execute("pragma database_list").fetchone()[2]
    print(file_of())
""")
    for file in (tmp_path / "a.db", tmp_path / "b.db"):
        assert (
            subprocess.check_output([sys.executable, script, tmp_path / "data", file], text=True)
            == f"{file}\n"
        )


def test_generated_classes_with_one_name_are_told_apart():
    def scaler(factor, start):
        @dataclass
        class Scaler:
            offset = start

            def __call__(self, n):
                return n * factor + self.offset

        return Scaler()

    def values():
        rows = [namedtuple("Row", name) for name in ("net", "gross")]
        return [
            *map(scaler, (1, 2, 2), (0, 0, 1)),
            *rows,
            *(row(1) for row in rows),
            *(Enum("Label", names) for names in ("yes no", "spam ham")),
            *(
                make_dataclass("Form", [each])
                for each in (("a", int), ("b", int), ("a", str | None))
            ),
        ]

    keys = [Keys(nest, None).key((each,), {}) for each in values() + values()]
    assert (keys[:12], len(set(keys))) == (keys[12:], 12)


def test_a_lambda_argument_counts_with_the_variables_of_its_script(store):
    @dengine.Cache(store).memoize()
    def select(condition):
        return [*filter(condition, range(3))]

    script = {"__name__": "__main__", "__file__": "report.py", "select": select, "found": []}
    exec("for limit in (1, 2): found.append(select(lambda n: n < limit))", script)
    assert script["found"] == [[0], [0, 1]]


def test_code_that_autoreload_replaces_gets_new_keys(store, monkeypatch):
    def price():
        return 1

    monkeypatch.setitem(sys.modules, "IPython", None)
    memoized = dengine.Cache(store).memoize()(price)
    assert memoized() == 1
    price.__code__ = (lambda: 2).__code__
    assert memoized() == 2


@pytest.mark.parametrize("codecs", [("json", "msgpack"), ("msgpack", "json")])
def test_a_number_from_another_codec_is_a_miss(store, codecs):
    old, new = (dengine.Cache(store, codec=codec) for codec in codecs)
    for n in (7, ord("7")):
        old.set("n", n)
        assert (old.get("n"), new.get("n")) == (n, None)
        assert [cache.memoize(key=str)(abs)(n) for cache in (old, new)] == [n, n]


def test_a_value_that_is_set_during_the_computation_stays(store):
    cache = dengine.Cache(store)

    @cache.memoize(key=lambda: "price")
    def price():
        cache.set("price", "new")
        return "old"

    assert [price(), price()] == ["old", "new"]


@pytest.mark.parametrize(
    ("change", "later"),
    [
        (lambda cache: cache.delete("price"), 2),
        (lambda cache: cache.set("price", 0, ttl=0), 2),
        (lambda cache: cache.clear(), 2),
        (lambda cache: cache.delete("other"), 1),
    ],
)
@pytest.mark.long
def test_a_result_that_is_deleted_during_the_computation_is_not_stored(store, change, later):
    cache, prices = dengine.Cache(store), iter(range(1, 9))

    @cache.memoize(key=lambda: "price")
    def price():
        if (found := next(prices)) == 1:
            eventually("all callers wait", lambda: store.count("cache/l/") == 3, WAIT_S)
            change(dengine.Cache(store))
        return found

    with ThreadPoolExecutor(3) as pool:
        assert sorted(pool.map(lambda _: price(), range(3))) == [1, later, later]
    assert (price(), store.count("cache/o/")) == (later, 0)


@pytest.mark.long
def test_clear_outdates_an_async_computation_in_a_shared_store(tmp_path):
    async def main():
        async with dengine.connect_async(tmp_path) as engine:
            cache, prices = dengine.AsyncCache(engine), iter(range(1, 9))

            @cache.memoize()
            async def price():
                if (found := next(prices)) == 1:
                    await cache.clear()
                return found

            return [await price() for _ in range(3)]

    assert asyncio.run(main()) == [1, 2, 2]


@pytest.mark.parametrize(
    "make", [bytes, bytearray, memoryview, lambda data: numpy.frombuffer(data, "u1")]
)
def test_a_large_buffer_is_hashed_without_a_copy(make):
    size, keys = 1 << 20, Keys(nest, None)
    first, same, other = (make(bytes(size - 1) + end) for end in (b"a", b"a", b"b"))
    assert keys.key((first,), {}) == keys.key((same,), {}) != keys.key((other,), {})
    tracemalloc.start()
    try:
        keys.key((first,), {}), keys.key((1,), {"data": first})
        assert tracemalloc.get_traced_memory()[1] < size / 4
    finally:
        tracemalloc.stop()


def test_large_arrays_differ_by_their_layout():
    data = numpy.arange(1 << 16)
    square = data.reshape(256, 256)
    arrays = [data, data.view("f8"), square, square.T, data[::2], data[1::2], data.tobytes()]
    assert len({Keys(nest, None).key((each,), {}) for each in arrays}) == len(arrays)


def test_bytes_up_to_64_kib_keep_their_key():
    data, keys = bytes(64 << 10), Keys(nest, None)
    assert keys.key((data,), {}).endswith(repr((data,)))
    assert keys.key((data, 1), {"a": data}).endswith(f"{(data, 1)!r}{[('a', data)]!r}")


def test_a_memoized_function_needs_no_collection_to_release_its_store(tmp_path):
    """A worker of joblib gets a copy of both with each task, and then idles."""
    with dengine.connect(tmp_path) as db:
        copy = pickle.loads(pickle.dumps(db))
        gc.disable()
        try:
            assert dengine.Cache(copy).memoize()(only_for_workers)(3) == 3
            handle, copy = weakref.ref(copy), None
            assert handle() is None
        finally:
            gc.enable()


def only_for_workers(n):
    return n


@pytest.mark.skipif(sys.version_info[:2] != (3, 11), reason="each Python has its own bytecode")
def test_wrappers_keep_their_bytecode(store):
    """It is part of the key of every function that captures a memoized one."""

    def function(): ...

    wrappers = [
        kind.memoize(dengine.Cache(store))(function) for kind in (dengine.Cache, dengine.AsyncCache)
    ]
    assert [examine_code(each.__code__).hash for each in wrappers] == [
        "217e8d1eedf06c310de3ff1472dfa1112c986b29",
        "d3e829fa1f0cdfa63c35f277d3679e7934e3c606",
    ]

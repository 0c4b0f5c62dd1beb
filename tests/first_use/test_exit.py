"""What an unclosed store or client does when the interpreter exits."""

import shelve

import pytest

import dengine
from tests.first_use.running import run
from tests.shared.processes import has_exited, node_pid
from tests.support.cluster import eventually

pytestmark = pytest.mark.long


@pytest.mark.parametrize("how", ["open", "connect"])
def test_unclosed_shelf_keeps_its_cached_changes(tmp_path, how):
    program = f"""import shelve, dengine
shelf = shelve.Shelf(dengine.{how}("data"), writeback=True)
shelf["cart"] = []
shelf["cart"].append("tea")"""
    assert run(tmp_path, "-c", program) == (0, "")
    with dengine.open(tmp_path / "data", lock_timeout=0) as store:
        assert shelve.Shelf(store)["cart"] == ["tea"]


@pytest.mark.parametrize("how", ["open", "connect"])
def test_suspended_generator_can_write(tmp_path, how):
    program = f"""import dengine
def lines(db):
    try:
        yield
    finally:
        db.update(last="words")
next(kept := lines(dengine.{how}("data")))"""
    assert run(tmp_path, "-c", program) == (0, "")
    if how == "connect":
        eventually("the helper exits", lambda: has_exited(node_pid(tmp_path / "data")), 60)
    with dengine.open(tmp_path / "data") as store:
        assert store["last"] == b"words"


@pytest.mark.parametrize("how", ["open", "connect"])
def test_store_that_the_program_closed_stays_closed(tmp_path, how):
    program = f"""import dengine
class Late:
    def __del__(self):
        self.db.put("k", "v")
kept = Late()
with dengine.{how}("data") as kept.db:
    pass"""
    assert "ClosedError" in run(tmp_path, "-c", program)[1]


def test_store_that_an_exit_handler_opens_first_is_closed(tmp_path):
    program = """import atexit, dengine
def first_use():
    global store
    store = dengine.open("data")
    dengine.Store.close = lambda self, close=dengine.Store.close: (print("closed"), close(self))
    dengine.Store.__del__ = lambda self: None
atexit.register(first_use)"""
    assert run(tmp_path, "-c", program) == (0, "closed\n")


@pytest.mark.parametrize("call", ["connect('http://127.0.0.1:1')", "open('data')"])
def test_program_without_destructors_loads_nothing_at_exit(tmp_path, call):
    program = f"""import atexit, sys
class Last:
    __module__ = "os"
    def __call__(self):
        pass
    def __del__(self):
        print("dengine._api.locks" in sys.modules)
import dengine
db = dengine.{call}
atexit.register(Last())"""
    assert run(tmp_path, "-c", program) == (0, "False\n")

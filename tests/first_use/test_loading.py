"""The lock around late imports never stalls a program."""

import pytest

from tests.first_use.running import run

pytestmark = pytest.mark.long

# `at_import` runs an action in the thread that next imports a module.
PRELUDE = """
import os, signal, sys, threading, warnings
import dengine
warnings.simplefilter("ignore")
signal.alarm(60)
reached, resumed = threading.Event(), threading.Event()
dengine._later.FORK_WAIT_S = 600

def at_import(wanted, action):
    class Finder:
        def find_spec(self, name, path=None, target=None):
            if name == wanted and self in sys.meta_path:
                sys.meta_path.remove(self)
                action()
    sys.meta_path.insert(0, Finder())

def fork(use):
    if (child := os.fork()) == 0:
        signal.alarm(60)
        use()
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0
"""


def check(tmp_path, program):
    assert run(tmp_path, "-c", PRELUDE + program) == (0, "")


def test_thread_may_fork_in_the_middle_of_a_load(tmp_path):
    check(
        tmp_path,
        """
at_import("dengine._api.locks", lambda: fork(lambda: dengine.Machine))
dengine.Lock
thread = threading.Thread(target=lambda: dengine.Cache)
dengine._later.LOAD_WAIT_S = 600
thread.start(), thread.join()""",
    )


def test_fork_waits_for_a_load_before_it_takes_the_lock_of_logging(tmp_path):
    """`logging` registers its fork hook after ours, and importing asyncio needs its lock."""
    check(
        tmp_path,
        """
import logging
at_import("dengine.client._tasks", lambda: (reached.set(), resumed.wait()))
threading.Thread(target=lambda: dengine.AsyncClient).start()
reached.wait()
sys.setswitchinterval(5)
resumed.set()
fork(lambda: dengine.AsyncClient)""",
    )


def test_import_statement_and_a_load_that_wait_for_each_other(tmp_path):
    """The statement has a module's lock and wants ours, and the load has ours and wants it."""
    (tmp_path / "waiting.py").write_text(
        "import __main__, dengine\n__main__.reached.set()\n__main__.resumed.wait()\ndengine.Lock\n"
    )
    check(
        tmp_path,
        """
dengine._later.LOAD_WAIT_S = 0.05
thread = threading.Thread(target=__import__, args=("waiting",))
thread.start()
reached.wait()

with dengine._later._lock:
    resumed.set()
    dengine._later.load("waiting")
thread.join()""",
    )


def test_blocking_features_register_no_fork_hook_that_takes_a_lock(tmp_path):
    """A fork that is waiting for the load would run only its second half, which prints an error."""
    check(
        tmp_path,
        """
for name in ("Lock", "Mirror", "Typed", "Transaction", "Cache", "Client", "Store", "Machine"):
    getattr(dengine, name)
assert "logging" not in sys.modules""",
    )


def test_finder_of_the_core_takes_its_arguments_by_name(tmp_path):
    check(
        tmp_path,
        """
dengine._core
assert sys.meta_path[0].find_spec("dengine._core.base", path=None, target=None)""",
    )

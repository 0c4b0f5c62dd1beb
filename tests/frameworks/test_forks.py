"""Workers of a server that forks in C, as uWSGI does, so that Python's fork hooks do not run."""

from pathlib import Path

import pytest

from tests.support.cluster import free_ports
from tests.support.fake_node import Peer
from tests.support.processes import child, finish

PRELUDE = """
import asyncio, ctypes, os, signal, sys, threading, dengine

sys.setswitchinterval(60)  # a child would wait for a thread that had asked for the GIL
where = sys.argv[1]

def in_worker(call):
    if pid := ctypes.PyDLL(None).fork():
        assert os.waitpid(pid, 0)[1] == 0
        return
    signal.alarm(10)
    try:
        print(call(), flush=True)
    except Exception as error:
        print(type(error).__name__, flush=True)
    os._exit(0)
"""


def output_of(program: str, where: object) -> list[str]:
    status, output, log = finish(child(PRELUDE + program, where))
    assert status == 0, log
    return output.split()


def test_a_client_leaves_its_connection_to_the_parent(peer: Peer) -> None:
    ports: list[int] = []
    peer.fail = lambda h: ports.append(h.client_address[1])  # type: ignore[func-returns-value]
    program = """
db = dengine.connect(where)
db.put("k", "v")
in_worker(lambda: db.get("k"))
db.get("k")
"""
    assert output_of(program, peer.url) == ["b'v'"]
    assert ports[0] == ports[-1]
    assert len(set(ports)) > 1


OWNER = """
from dengine._system.fork_hooks import check_fork, register

class Owner:
    def __init__(self, during_reset=lambda: None):
        self.resets, self.during_reset = 0, during_reset
        register(self)

    def _after_fork(self):
        during_reset, self.during_reset = self.during_reset, lambda: None
        during_reset()
        self.resets += 1

    def use(self):
        check_fork(self)
        return self.resets
"""


def test_a_thread_waits_for_the_reset_that_another_has_begun() -> None:
    program = """
def use_in_thread():
    thread.start()  # it keeps the GIL until it blocks or ends

seen = []
owner = Owner(use_in_thread)
thread = threading.Thread(target=lambda: seen.append(owner.use()))
in_worker(lambda: (owner.use(), thread.join(), seen)[2])
"""
    assert output_of(OWNER + program, "") == ["[1]"]


def test_a_fork_during_a_reset_leaves_no_lock_held() -> None:
    program = """
def fork_in_thread():
    started = threading.Event()  # until then, this thread may hold the GIL's mutex at the fork
    thread = threading.Thread(target=lambda: started.wait() and in_worker(owner.use))
    thread.start()
    started.set()
    thread.join()

owner = Owner(fork_in_thread)
in_worker(lambda: (owner.use(), in_worker(owner.use), owner.use())[2])
print(owner.use())
"""
    assert output_of(OWNER + program, "") == ["1", "2", "1", "0"]


def test_a_signal_handler_may_use_an_object_during_its_reset() -> None:
    program = """
owner = Owner(lambda: signal.raise_signal(signal.SIGUSR1))
signal.signal(signal.SIGUSR1, lambda *_: print(owner.use() > 0))
in_worker(lambda: owner.use() == owner.use())
"""
    assert output_of(OWNER + program, "") == ["True", "True"]


@pytest.mark.long
def test_each_generation_has_its_own_session_and_leases(tmp_path: Path) -> None:
    program = """
db = dengine.connect(where)

def work(generations):
    with db.lease(60) as lease:
        db.add("n", 1)
        if generations:
            in_worker(lambda: work(generations - 1))
        assert [*db._renewer.renewals._held] == [lease.id]
        return db.add("n", 1)

print(work(2))
"""
    assert output_of(program, tmp_path) == ["4", "5", "6"]


@pytest.mark.long
def test_only_the_parent_uses_an_unshared_store(tmp_path: Path) -> None:
    program = """
db = dengine.open(where + "/parent")
in_worker(lambda: db.put("k", "v"))
in_worker(lambda: db.get("k"))
in_worker(db.close)
in_worker(lambda: dengine.open(where + "/own").put("k", "v"))
print(db.put("k", "v"))
"""
    assert output_of(program, tmp_path) == ["ForkedError", "ForkedError", "None", "1", "1"]


@pytest.mark.long
def test_only_the_parent_uses_an_engine(tmp_path: Path) -> None:
    program = """
engine = dengine.Engine.open(where)
asyncio.run(engine.start())
in_worker(lambda: engine.get_eventual("k"))
in_worker(lambda: asyncio.run(engine.close()))
"""
    assert output_of(program, tmp_path) == ["ForkedError", "None"]


@pytest.mark.long
def test_the_threads_of_mirrors_and_schedulers_stay_with_the_parent(tmp_path: Path) -> None:
    program = """
from apscheduler.schedulers.background import BackgroundScheduler
from dengine.contrib.apscheduler import DengineJobStore

jobs = DengineJobStore(where)
BackgroundScheduler(jobstores={"default": jobs}, timezone="UTC").start(paused=True)
with jobs.store.mirror("k") as mirror, jobs.store.watch("k", timeout=5) as watch:
    in_worker(lambda: mirror.get("k"))
    in_worker(mirror.close)
    mirror.wait(jobs.store.put("k", "v"))
    in_worker(lambda: next(watch).revision)
    print(next(watch).revision, flush=True)
in_worker(jobs.lead)
"""
    assert output_of(program, tmp_path) == ["ForkedError", "None", "1", "1", "RuntimeError"]


@pytest.mark.long
def test_a_worker_does_not_inherit_an_outage_of_the_cache() -> None:
    program = """
from dengine.contrib.django import DengineCache, is_down

DengineCache(where, {"OPTIONS": {"IGNORE_EXCEPTIONS": True}}).get("k")
in_worker(lambda: is_down(where))
print(is_down(where))
"""
    [port] = free_ports(1)
    assert output_of(program, f"http://127.0.0.1:{port}?timeout=0.1") == ["False", "True"]

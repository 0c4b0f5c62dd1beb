"""huey with tasks that run twice, exit or cannot be loaded, and with a full store."""

import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from unittest.mock import Mock

import pytest
from huey import MemoryHuey, chord
from huey.api import ChordConfig
from huey.exceptions import TaskException

from dengine.contrib.huey import FOREVER, DengineHuey
from tests.support.volumes import needs_mounts, run_on_volume


def echo(value):
    return value


@pytest.fixture
def huey(url):
    huey = DengineHuey(url=url, read_timeout=0.01)
    yield huey
    huey.storage.close()


def drain(huey):
    """Do what a worker does, and return the number of tasks."""
    tasks = 0
    while task := huey.dequeue():
        huey.execute(task)
        huey.ack(task)
        tasks += 1
    return tasks


def test_a_finished_task_is_deleted_although_its_claim_was_lost(huey):
    huey.task()(echo)(1)
    task = huey.dequeue()
    huey.storage._consumer.release()
    huey.storage._recover()
    assert huey.pending_count() == 1
    huey.ack(task)
    assert huey.storage.store.count("huey/") == 0


@pytest.mark.parametrize("threads", [1, 6])
def test_a_chord_ends_once_although_its_tasks_run_twice(huey, threads):
    task = huey.task()(echo)
    result = huey.enqueue(chord([task.s(i) for i in range(6)], task.s()))
    twice = [
        huey.deserialize_task(data) for data in iter(huey.storage.dequeue, None) for _ in range(2)
    ]
    with ThreadPoolExecutor(threads) as pool:
        list(pool.map(huey.execute, twice))
    assert (drain(huey), result.get()) == (1, [0, 1, 2, 3, 4, 5])
    assert not [key for key in huey.all_results() if key.startswith("chord")]


@pytest.mark.long
def test_a_chord_with_more_results_than_a_transaction_can_delete(tmp_path):
    huey = DengineHuey(url=tmp_path, read_timeout=0.01)
    task = huey.task()(echo)
    with closing(huey.storage):
        result = huey.enqueue(chord([task.s(1)], task.s()))
        last = huey.deserialize_task(huey.storage.dequeue())
        last.chord_config = config = ChordConfig(
            last.chord_config.cid, 10_001, 0, last.chord_config.callback
        )
        huey.storage.store.update(
            {
                f"huey/huey/data/chord:{config.cid}:{index}": FOREVER + huey.serializer.serialize(1)
                for index in range(1, config.size)
            }
        )
        huey.execute(last)
        assert (drain(huey), result.get(), huey.result_count()) == (1, [1] * config.size, 1)


def test_a_task_that_exits_fails_like_any_other(huey):
    result = huey.task(retries=1, name="leave")(lambda: sys.exit(3))()
    assert drain(huey) == 2
    with pytest.raises(TaskException, match=r"SystemExit\(3\)"):
        result.get()
    assert huey.storage.store.count("huey/huey/tasks/") == 0


def test_a_base_exception_fails_a_task(huey):
    class Timeout(BaseException):
        """Like that of gevent."""

    @huey.task()
    def fetch():
        raise Timeout

    result = fetch()
    assert drain(huey) == 1
    with pytest.raises(TaskException, match="Timeout"):
        result.get()


def test_recovery_does_not_visit_each_claim_of_a_live_consumer(huey, url, monkeypatch):
    """Tasks that cannot be loaded stay claimed, so there may be thousands."""
    dead = [DengineHuey(url=url).storage for _ in range(2)]
    for storage in [dead[0], *[huey.storage] * 30, dead[1], dead[1]]:
        storage.enqueue(b"task")
        storage.reserve()
    for storage in dead:
        storage.close()
    store = Mock(wraps=huey.storage.store)
    monkeypatch.setattr(type(huey.storage), "store", store)
    huey.storage._recover()
    assert len(store.method_calls) < 15
    assert huey.pending_count() == 3


def test_a_scheduled_task_waits_for_a_consumer_that_knows_it(huey, url, caplog):
    huey.add_schedule(huey.task()(echo).s(1))
    other = DengineHuey(url=url)
    assert other.read_schedule() == other.read_schedule() == []
    assert caplog.text.count("cannot be loaded") == 1
    assert [task.args for task in huey.read_schedule()] == [(1,)]


@pytest.mark.long
@needs_mounts
def test_a_queue_that_fills_the_disk_is_worked_off_and_survives_a_crash(tmp_path):
    output = run_on_volume(
        tmp_path,
        "tmpfs",
        32,
        """import contextlib, os, sys
from dengine.contrib.huey import DengineStorage
from dengine.errors import NoSpaceError
from tests.support.cluster import eventually
def consumer():
    return DengineStorage(url=sys.argv[1] + "/s", read_timeout=0.01)
def accepts(write, *arguments):
    with contextlib.suppress(NoSpaceError):
        write(*arguments)
        return True
crashed, worker, done = consumer(), consumer(), []
def work(storage):
    while all(claim := storage.reserve()[:2]):
        done.append(int(claim[0][:4]))
        storage.ack(claim[1])
queued = 0
for _ in range(100):  # a snapshot may free some space again, just before the claim
    queued = next(i for i in range(queued, 1000)
                  if not accepts(worker.enqueue, b"%4d" % i + os.urandom(100_000)))
    task, receipt = crashed.reserve()[:2]
    if b"/queue/" in receipt:
        break
    done.append(int(task[:4]))
    crashed.ack(receipt)
print(b"/queue/" in receipt)
work(worker)
eventually("writes resume", lambda: accepts(worker.store.put, "k", "v"), 60)
work(consumer())
print(queued > 20, sorted(done) == [*range(queued)])""",
    )
    assert output.splitlines() == ["True", "True True"]


def test_timeout_of_zero_means_what_it_does_for_hueys_own_storage(huey):
    def waits(storage):
        writer = threading.Timer(0.2, storage.put_data, ["key", b"result"])
        writer.start()
        found = storage.wait_result("key", 0)
        writer.join()
        return found

    assert waits(huey.storage) == waits(MemoryHuey().storage)

"""Starting a thread at a memory limit."""

import pytest

from dengine._system.backend import PORTABLE
from tests.support.features import needs_data_limit
from tests.support.processes import child, finish

pytestmark = pytest.mark.skipif(PORTABLE, reason="needs Linux")

PROGRAM = """
import os, resource, threading, time
from dengine._server.executor import Executor
from dengine._system.threads import start_thread
%s
start_thread(first := threading.Thread(target=int))
first.join()
while os.path.exists(f"/proc/self/task/{first.native_id}"):  # until its stack can be reused
    time.sleep(0.01)
second, pool = threading.Thread(target=int), Executor()
# Leave room within malloc's heap. A store that finds none releases its memory reserve, and then a
# thread can start. A thread's first frame needs a new mapping, so this room does not help it.
blocks = [bytes(1000) for _ in range(500)]
del blocks[:-1]  # the last one keeps malloc from shrinking the heap
size = int(open("/proc/self/status").read().split("%s:")[1].split()[0]) << 10
resource.setrlimit(resource.%s, (size, resource.RLIM_INFINITY))
try:
    %s
except RuntimeError as error:
    print(error)
"""


@pytest.mark.parametrize("start", ["start_thread(second)", "pool.submit(int)"])
@pytest.mark.parametrize(
    ("usage", "limit"),
    [("VmSize", "RLIMIT_AS"), pytest.param("VmData", "RLIMIT_DATA", marks=needs_data_limit)],
)
def test_thread_without_memory_for_its_first_frame_is_refused(usage, limit, start):
    program = PROGRAM % ("", usage, limit, start)
    assert finish(child(program)) == (0, "can't start new thread: out of memory\n", "")


def test_pool_keeps_working_with_the_thread_that_it_has():
    setup = "used = Executor(); used.submit(int).result()"
    program = PROGRAM % (setup, "VmData", "RLIMIT_DATA", "print(used.submit(int).result())")
    assert finish(child(program)) == (0, "0\n", "")


@pytest.mark.parametrize("call", ["store.mirror('a')", "store.lock('a').__enter__()"])
@needs_data_limit
def test_call_that_needs_a_thread_fails_instead_of_hanging(tmp_path, call):
    setup = f"""
import dengine._api.locks, dengine._api.mirrors
store = dengine.open({str(tmp_path)!r})
store.put("k", "v", ttl=60)
"""
    check = """
resource.setrlimit(resource.RLIMIT_DATA, (resource.RLIM_INFINITY, resource.RLIM_INFINITY))
with store.lock("a", timeout=0):
    print("free")
"""
    program = PROGRAM % (setup, "VmData", "RLIMIT_DATA", call) + check
    assert finish(child(program)) == (0, "can't start new thread: out of memory\nfree\n", "")

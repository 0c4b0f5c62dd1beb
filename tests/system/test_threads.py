"""Starting a thread at a memory limit."""

import pytest

from dengine._system.backend import PORTABLE
from tests.support.processes import child, finish

pytestmark = pytest.mark.skipif(PORTABLE, reason="needs Linux")

PROGRAM = """
import os, resource, threading, time
from dengine._server.executor import Executor
from dengine._system.threads import start_thread
start_thread(first := threading.Thread(target=int))
first.join()
while len(os.listdir("/proc/self/task")) > 1:  # until its stack can be reused
    time.sleep(0.01)
second, pool = threading.Thread(target=int), Executor()
size = int(open("/proc/self/status").read().split("%s:")[1].split()[0]) << 10
resource.setrlimit(resource.%s, (size, resource.RLIM_INFINITY))
try:
    %s
except RuntimeError as error:
    print(error)
"""


@pytest.mark.parametrize("start", ["start_thread(second)", "pool.submit(int)"])
@pytest.mark.parametrize(("usage", "limit"), [("VmSize", "RLIMIT_AS"), ("VmData", "RLIMIT_DATA")])
def test_thread_without_memory_for_its_first_frame_is_refused(usage, limit, start):
    program = PROGRAM % (usage, limit, start)
    assert finish(child(program)) == (0, "can't start new thread: out of memory\n", "")

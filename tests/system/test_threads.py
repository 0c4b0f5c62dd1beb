"""Starting a thread at the address space limit."""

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
size = int(open("/proc/self/statm").read().split()[0]) * resource.getpagesize()
resource.setrlimit(resource.RLIMIT_AS, (size, resource.RLIM_INFINITY))
try:
    %s
except RuntimeError as error:
    print(error)
"""


@pytest.mark.parametrize("start", ["start_thread(second)", "pool.submit(int)"])
def test_thread_without_memory_for_its_first_frame_is_refused(start):
    assert finish(child(PROGRAM % start)) == (0, "can't start new thread: out of memory\n", "")

"""The shared store in pools, shells and notebooks, and where other embedded stores have failed."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

import dengine
from tests.frameworks.servers import EXAMPLES, WAIT_S, wait_for_node_exit
from tests.support.cluster import ROOT

pytestmark = pytest.mark.long

OPEN = "import dengine\nstore = dengine.open('data', shared=True, strategy='MemFirst')\n"


def run(folder: Path, *command: str | Path) -> str:
    """Return the output of a command, which must succeed and leave no node running."""
    done = subprocess.run(
        command,
        cwd=folder,
        text=True,
        capture_output=True,
        timeout=WAIT_S,
        env={**os.environ, "PYTHONPATH": str(ROOT), "HOME": str(folder)},
    )
    wait_for_node_exit(folder / "data")
    assert done.returncode == 0, done.stderr
    return done.stdout


def run_script(folder: Path, code: str) -> str:
    return run(folder, sys.executable, "-c", OPEN + code)


@pytest.mark.parametrize("start_method", ["fork", "spawn", "forkserver"])
def test_the_pool_example_runs_the_missing_jobs(start_method: str, tmp_path: Path) -> None:
    with dengine.open(tmp_path / "data") as store:
        store["steps/1"] = "0"
    output = run(tmp_path, sys.executable, EXAMPLES / "process_pool.py", "data", start_method)
    assert output == "ran 199 jobs; the longest sequence has 124 steps\n"
    with dengine.open(tmp_path / "data") as store:
        assert (len(store), store["steps/27"]) == (200, b"111")


def test_the_node_does_not_hold_a_command_substitution_open(tmp_path: Path) -> None:
    """The first script starts the node, which outlives it because the second one uses it."""
    (tmp_path / "first.py").write_text(
        OPEN
        + """
import subprocess, sys
subprocess.Popen([sys.executable, "second.py"], stdout=subprocess.DEVNULL)
print(open("attached").read(), store.add("n"))
"""
    )
    (tmp_path / "second.py").write_text(
        OPEN
        + """
with open("attached", "w") as fifo:
    fifo.write("count")
open("substituted").read()
"""
    )
    for name in ("attached", "substituted"):
        os.mkfifo(tmp_path / name)
    script = 'echo "$("$0" first.py)"; echo > substituted'
    assert run(tmp_path, "sh", "-c", script, sys.executable) == "count 1\n"


def test_a_notebook_cell_runs_twice_and_after_a_restart(tmp_path: Path) -> None:
    cell = OPEN + "print(store.add('runs'))"
    assert (
        run(
            tmp_path,
            sys.executable,
            "-c",
            f"""
from jupyter_client import KernelManager

def execute():
    reply = client.execute_interactive({cell!r}, timeout={WAIT_S})
    assert reply["content"]["status"] == "ok", reply

manager = KernelManager(transport="ipc", ip="kernel")
manager.start_kernel()
try:
    client = manager.client()
    client.start_channels()
    client.wait_for_ready({WAIT_S})
    execute()
    execute()
    manager.interrupt_kernel()          # SIGINT to its process group
    manager.restart_kernel(now=True)    # SIGKILL
    client.wait_for_ready({WAIT_S})
    execute()
finally:
    manager.shutdown_kernel(now=True)
""",
        )
        == "1\n2\n3\n"
    )


def test_a_child_that_exits_leaves_its_parents_resources_alone(tmp_path: Path) -> None:
    """https://github.com/jnwatson/py-lmdb/issues/346"""
    assert (
        run_script(
            tmp_path,
            """
import os, sys
store.update({f"k{i}": "v" for i in range(3000)})
items, watch = iter(store.items(prefix="k")), store.watch("w")
next(items)
with store.lock("l") as lock, store.lease(60) as lease:
    store.put("leased", "v", lease=lease)
    if os.fork() == 0:
        sys.exit()                      # leaves the `with` block and runs the exit handlers
    assert os.wait()[1] == 0
    store.put("w", "fenced", fence=lock)
    print(len(list(items)), store["leased"], next(iter(watch)).changes[0].value)
""",
        )
        == "2999 b'v' b'fenced'\n"
    )


def test_forks_while_other_threads_write(tmp_path: Path) -> None:
    """https://github.com/grantjenks/python-diskcache/issues/300"""
    assert (
        run_script(
            tmp_path,
            """
import os, signal
from concurrent.futures import ThreadPoolExecutor

def write():
    count = 0
    while forks < 20:
        store.add("threads")
        count += 1
    return count

forks = failures = 0
with ThreadPoolExecutor(3) as pool:
    writers = [pool.submit(write) for _ in range(3)]
    while forks < 20:
        if os.fork() == 0:
            signal.alarm(30)
            store.add("children")
            os._exit(0)
        failures += os.wait()[1] != 0
        forks += 1
print(failures, store["children"], int(store["threads"]) - sum(w.result() for w in writers))
""",
        )
        == "0 b'20' 0\n"
    )


def test_handles_and_threads_that_are_dropped_leave_no_descriptors(tmp_path: Path) -> None:
    """https://github.com/grantjenks/python-diskcache/issues/133"""
    assert (
        run_script(
            tmp_path,
            """
import os, pickle, threading
before = len(os.listdir("/proc/self/fd"))
for _ in range(30):
    dengine.open("data", shared=True).add("n")
    pickle.loads(pickle.dumps(store)).add("n")
    thread = threading.Thread(target=store.add, args=("n",))
    thread.start()
    thread.join()
print(store["n"], len(os.listdir("/proc/self/fd")) - before)
""",
        )
        == "b'90' 0\n"
    )


def test_repeated_keyboard_interrupts(tmp_path: Path) -> None:
    """https://github.com/grantjenks/python-diskcache/issues/315"""
    assert (
        run_script(
            tmp_path,
            """
import signal

def interrupt(number, frame):
    global armed
    if armed:
        armed = False
        raise KeyboardInterrupt

armed, written = False, []
signal.signal(signal.SIGALRM, interrupt)
for i in range(2000):
    try:
        armed = True
        signal.setitimer(signal.ITIMER_REAL, (1 + i % 100) * 5e-6)
        store[f"k{i}"] = str(i)
        written.append(i)
        armed = False
    except KeyboardInterrupt:
        pass
signal.setitimer(signal.ITIMER_REAL, 0)
print(len(written) < 2000, [i for i in written if store[f"k{i}"] != b"%d" % i], store.add("n"))
""",
        )
        == "True [] 1\n"
    )


def test_a_daemon_keeps_the_handle_of_its_parent(tmp_path: Path) -> None:
    """https://github.com/mumble-voip/mumble/pull/5031"""
    assert (
        run_script(
            tmp_path,
            """
import os
store.add("n")
reader, writer = os.pipe()
if os.fork() == 0:
    os.setsid()
    os.chdir("/")
    os.close(writer)
    os.read(reader, 1)                  # until the parent has exited, and stopped the node
    print(store.add("n"))
""",
        )
        == "2\n"
    )

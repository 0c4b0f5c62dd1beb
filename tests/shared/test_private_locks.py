"""Two FUSE mounts of one directory, each with its own locks and sockets, as two sandboxes have."""

import signal
import subprocess
import sys
from contextlib import ExitStack

import pytest

import dengine
from dengine.errors import LockedError
from tests.support.cluster import eventually
from tests.support.engines import WAIT_S
from tests.support.requirements import needs_program, needs_root

# A holder that is starved of CPU time looks paused.
pytestmark = [pytest.mark.long, pytest.mark.timing, needs_root, needs_program("bindfs")]
# Writes each line of its input as a key.
HOLDER = """
import contextlib, dengine, os, resource, sys
with dengine.open(sys.argv[1]) as db:
    for line in sys.stdin:
        if line == "use up descriptors\\n":
            resource.setrlimit(resource.RLIMIT_NOFILE, (100, 100))
            with contextlib.suppress(OSError):
                while True:
                    os.dup(0)
        try:
            print(db.put(line.strip(), "1"), flush=True)
        except dengine.errors.Error as error:
            print(error, flush=True)
"""


@pytest.fixture
def views(tmp_path):
    (tmp_path / "volume").mkdir()
    with ExitStack() as stack:
        for name in "ab":
            (view := tmp_path / name).mkdir()
            options = "direct_io,attr_timeout=0,entry_timeout=0"
            command = ["bindfs", "-f", "-o", options, tmp_path / "volume", view]
            stack.callback(stack.enter_context(subprocess.Popen(command)).terminate)
            eventually("it is mounted", view.is_mount, WAIT_S)
        yield tmp_path / "a/data", tmp_path / "b/data"


@pytest.fixture
def holder(views):
    command = [sys.executable, "-c", HOLDER, views[0]]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(command, text=True, **pipes) as process:
        assert write(process, "first") == "1"
        yield process
        process.kill()


def write(holder, key):
    print(key, file=holder.stdin, flush=True)
    return holder.stdout.readline().strip()


def test_second_node_is_refused_until_the_first_has_closed(views, holder, tmp_path):
    for path in views[1], tmp_path / "volume/data":
        for options in {}, {"shared": True}, {"readonly": True}:
            with pytest.raises(LockedError, match="open in another"):
                dengine.open(path, lock_timeout=0, **options)
    assert write(holder, "second") == "2"
    holder.stdin.close()
    assert holder.wait() == 0
    assert not (views[1] / "lock.holder").exists()
    with dengine.open(views[1], lock_timeout=0) as db:
        assert list(db) == [b"first", b"second"]


def test_holder_without_free_descriptors_keeps_the_directory(views, holder):
    assert write(holder, "use up descriptors") == "2"
    with pytest.raises(LockedError, match="open in another"):
        dengine.open(views[1], lock_timeout=0).close()
    assert write(holder, "third") == "3"


def test_store_opens_after_its_holder_was_killed(views, holder):
    holder.kill()
    holder.wait()
    with dengine.open(views[1], lock_timeout=0) as db:
        assert list(db) == [b"first"]


def test_paused_holder_stops_before_it_writes(views, holder):
    holder.send_signal(signal.SIGSTOP)
    with dengine.open(views[1], lock_timeout=0) as db:
        db["taken"] = "1"
    print("late", file=holder.stdin, flush=True)
    holder.send_signal(signal.SIGCONT)
    assert "was taken over" in holder.stdout.readline()
    holder.stdin.close()
    assert holder.wait() == 0
    with dengine.open(views[1], lock_timeout=0) as db:
        assert list(db) == [b"first", b"taken"]


def test_other_file_systems_have_no_mark(tmp_path):
    with dengine.open(tmp_path):
        assert not (tmp_path / "lock.holder").exists()

"""Systems that forbid some system calls, or lack /proc."""

import platform
import subprocess
import sys

import pytest

import dengine
from tests.support.cluster import Cluster, eventually
from tests.support.engines import WAIT_S
from tests.support.requirements import needs_program, needs_root

pytestmark = pytest.mark.long
on_x86 = pytest.mark.skipif(platform.machine() != "x86_64", reason="it uses the numbers of x86-64")
CALLS = {"socket": 41, "connect": 42, "bind": 49, "socketpair": 53, "memfd_create": 319}
# A seccomp filter that fails one system call with EPERM, also in child processes.
FORBID = """
import ctypes, struct
rules = struct.pack("HBBI" * 4, 32, 0, 0, 0, 21, 0, 1, %d, 6, 0, 0, 0x50001, 6, 0, 0, 0x7FFF0000)
program = struct.pack("HP", 4, ctypes.cast(rules, ctypes.c_void_p).value)
assert ctypes.CDLL(None).prctl(38, 1, 0, 0, 0) == ctypes.CDLL(None).prctl(22, 2, program) == 0
"""
USE = """
import dengine, sys
for name in sys.argv[2:]:
    with getattr(dengine, name)(sys.argv[1]) as db:
        print(db.add("n"))
"""
NO_PROC = ("unshare", "--mount", "sh", "-c", 'mount -t tmpfs none /proc && exec "$@"', "sh")
NO_SETUID = ("setpriv", "--bounding-set=-setuid,-setgid,-chown")


def python(*arguments, within=()):
    command = [*within, sys.executable, *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=WAIT_S)


@on_x86
@pytest.mark.parametrize("call", CALLS)
def test_connect_names_what_it_lacks(tmp_path, call):
    done = python("-c", FORBID % CALLS[call] + USE, tmp_path, "open", "connect")
    cause, _, advice = done.stderr.splitlines()[-1].partition("cannot be shared")[2].partition(";")
    assert done.stdout == "1\n"
    assert ("shared memory" if call == "memfd_create" else "socket") in cause
    assert "dengine.open" in advice


@on_x86
def test_wrong_directory_is_named_without_sockets(tmp_path):
    program = FORBID % CALLS["socket"] + "import runpy; runpy.run_module('dengine', {}, '__main__')"
    done = python("-c", program, "backup", tmp_path, "-")
    assert "is not a data directory" in done.stderr


@on_x86
def test_server_needs_no_shared_memory(tmp_path):
    cluster = Cluster(tmp_path, 1)
    cluster.prelude = f"exec({FORBID % CALLS['memfd_create']!r})"
    with cluster:
        assert cluster.put(1, "k", "v").status == 200
        assert not (cluster.nodes[1].data / "socket").exists()


@needs_root
def test_without_proc(tmp_path):
    path = tmp_path / ("long" * 30)
    assert python("-c", USE, path, "open", "connect", within=NO_PROC).stdout == "1\n2\n"
    done = python("-m", "dengine", "run", "--lead", "job", "--", "true", within=NO_PROC)
    assert (done.returncode, "needs /proc" in done.stderr) == (2, True)


@needs_root
@pytest.mark.parametrize("within", [NO_PROC, ("unshare", "--pid", "--fork", "--mount-proc")])
def test_check_finds_a_node_that_proc_does_not_show(tmp_path, within):
    with dengine.open(tmp_path):
        assert "in use by" in python("-m", "dengine", "check", tmp_path, within=within).stdout
    assert "not in use" in python("-m", "dengine", "check", tmp_path, within=within).stdout


@needs_root
def test_root_that_cannot_become_the_owner_says_so(tmp_path):
    dengine.open(tmp_path / "data").close()
    subprocess.run(["chown", "-R", "1234", tmp_path / "data"], check=True)
    done = python("-c", USE, tmp_path / "data", "connect", within=NO_SETUID)
    assert "belongs to user 1234" in done.stderr


@needs_root
@needs_program("bindfs")
def test_mount_with_a_fixed_owner_needs_no_change_of_user(tmp_path):
    with subprocess.Popen(["bindfs", "-f", "--force-user=1234", tmp_path, tmp_path]) as mount:
        try:
            eventually("it is mounted", tmp_path.is_mount, WAIT_S)
            done = python("-c", USE, tmp_path / "data", "connect", "connect", within=NO_SETUID)
            assert done.stdout == "1\n2\n", done.stderr
        finally:
            mount.terminate()

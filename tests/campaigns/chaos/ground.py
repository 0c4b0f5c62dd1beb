"""The environment of a campaign on real processes: private namespaces and a temporary directory.

Checks that the machine supports them, and ensures that nothing outlives the campaign.
"""

import contextlib
import fcntl
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

TOOLS = ("ip", "nft", "unshare", "nsenter", "setpriv", "mount", "umount", "losetup", "mkfs.ext4")
INSIDE = "DENGINE_CHAOS_INSIDE"  # environment variable, set inside our namespaces


def missing() -> str:
    """Return why namespaces or loop mounts are unavailable, or "" if both work."""
    if os.environ.get(INSIDE):
        return ""
    if os.geteuid():
        return "not root"
    if lacking := [tool for tool in TOOLS if not shutil.which(tool)]:
        return f"not installed: {', '.join(lacking)}"
    tried = subprocess.run(
        ["unshare", "--net", "--mount", "--time", "--boottime", "1", "true"],
        capture_output=True,
        text=True,
        timeout=10.0,
    )
    if tried.returncode:
        return tried.stderr.strip()
    if not Path("/dev/loop-control").exists():
        return "no loop devices"
    return ""


@contextlib.contextmanager
def scratch(prefix: str) -> Iterator[Path]:
    """Yield a locked temporary directory, after removing those left by dead runners."""
    base = Path(tempfile.gettempdir())
    for left in base.glob(f"{prefix}*"):
        with contextlib.suppress(OSError), (left / "lock").open("r") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            shutil.rmtree(left)
    directory = Path(tempfile.mkdtemp(prefix=prefix))
    with (directory / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        try:
            yield directory
        finally:
            shutil.rmtree(directory, ignore_errors=True)


def enter_namespaces(module: str) -> None:
    """Re-execute this process as `module` in private namespaces, unless it is already inside."""
    if not os.environ.get(INSIDE):
        os.environ[INSIDE] = "1"
        os.execvp(
            "unshare",
            [
                "unshare",
                "--net",
                "--mount",
                "--propagation",
                "private",
                sys.executable,
                "-m",
                module,
                *sys.argv[1:],
            ],
        )


def obey_signals() -> None:
    """Raise KeyboardInterrupt on SIGINT and SIGTERM. Background jobs ignore SIGINT by default."""
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, interrupt)


def interrupt(*_: object) -> None:
    raise KeyboardInterrupt

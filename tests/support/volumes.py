"""Runs a Python program on a small private file system."""

import os
import shutil
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from dengine import Database
from dengine.errors import NoSpaceError
from tests.campaigns.chaos.ground import missing
from tests.support.cluster import ROOT, SLOWDOWN

RUN_S = 120.0 * SLOWDOWN
needs_mounts = pytest.mark.needs(missing())


def run_on_volume(folder: Path, kind: str, megabytes: int, program: str, *arguments: str) -> str:
    """Run the program with the volume's path as its first argument, and return its output.

    The volume is mounted in the program's own namespace and disappears with it.
    """
    volume, image = folder / "volume", folder / "image"
    volume.mkdir()
    if kind == "tmpfs":
        mount = f"mount -t tmpfs -o size={megabytes}m none {volume}"
    else:
        image.touch()
        os.truncate(image, megabytes << 20)
        mount = f"mkfs.{kind} -q {image} && mount -o loop {image} {volume}"
    done = subprocess.run(
        [
            "unshare",
            "--mount",
            "--propagation",
            "private",
            "sh",
            "-ec",
            f'exec 3>&1 >&2; {mount}; exec "$@" >&3',
            "sh",
            sys.executable,
            "-c",
            program,
            str(volume),
            *arguments,
        ],
        cwd=ROOT,
        text=True,
        capture_output=True,
        timeout=RUN_S,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def fill(volume: str, store: Database) -> Path:
    """Make the store refuse writes until the returned file is deleted.

    If the store's own data filled the volume, a snapshot could free some space again.
    """
    ballast = Path(volume, "ballast")
    with suppress(OSError):
        ballast.write_bytes(bytes(shutil.disk_usage(volume).total))
    with pytest.raises(NoSpaceError):  # noqa: PT012
        for i in range(1000):
            store.put(f"fill/{i}", os.urandom(10_000))
    return ballast

"""Runs programs with this checkout, or with the one at $DENGINE_TREE."""

import subprocess
import sys

from tests.released.versions import THIS, environment
from tests.support.cluster import ROOT


def run(directory, *words):
    """Run Python, and return its exit status and all that it printed."""
    done = subprocess.run(
        [sys.executable, *words],
        cwd=directory,
        env=environment(THIS) | {"PYTHONPATH": f"{THIS}:{ROOT}"},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    return done.returncode, done.stdout

"""Runs the `dengine` command in a child process."""

import subprocess
import sys


def run_cli(*arguments: object) -> None:
    """Run `dengine` with these arguments, and raise if it fails."""
    subprocess.run(
        [sys.executable, "-m", "dengine", *map(str, arguments)],
        check=True,
        timeout=60,
        stdout=subprocess.DEVNULL,
    )

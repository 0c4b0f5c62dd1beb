"""Runs a program of examples/ as a subprocess."""

import os
import re
import signal
import subprocess
import sys
from pathlib import Path

from tests.support.cluster import ROOT, eventually

START_S = 15.0


def restore_sigint() -> None:
    """Restore the SIGINT handler, since background jobs of a shell inherit SIG_IGN."""
    signal.signal(signal.SIGINT, signal.default_int_handler)


class Example:
    """A running example. Its output goes to a file, so it never blocks on a pipe."""

    def __init__(self, folder: Path, name: str, *arguments: object, **variables: str) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        self.output = folder / f"{name}.out"
        environment = {k: v for k, v in os.environ.items() if not k.startswith("DENGINE_")}
        environment |= {"PYTHONPATH": str(ROOT), **variables}
        with self.output.open("wb") as output:
            self.process = subprocess.Popen(
                [sys.executable, str(ROOT / "examples" / name), *map(str, arguments)],
                cwd=folder,
                env=environment,
                stdout=output,
                stderr=output,
                preexec_fn=restore_sigint,
            )

    @property
    def lines(self) -> list[str]:
        return self.output.read_text().splitlines()

    def wait_for(self, pattern: str, seconds: float = START_S) -> str:
        """Wait for a matching line of output and return it."""

        def find() -> str | None:
            found = next((line for line in self.lines if re.search(pattern, line)), None)
            assert found or self.process.poll() is None, self.output.read_text()
            return found

        return str(eventually(f"a line like {pattern!r}", find, seconds))

    def stop(self, number: int = signal.SIGINT) -> int:
        self.process.send_signal(number)
        try:
            return self.process.wait(10.0)
        finally:
            self.process.kill()
            self.process.wait()

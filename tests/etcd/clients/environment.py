"""Creates a separate virtual environment for each third-party client.

An environment is rebuilt when its package list changes. The system Python is preferred, because the
PostgreSQL user may not be able to read the interpreter that runs the tests.
"""

import os
import subprocess
import sys
from pathlib import Path

from tests.support.cluster import ROOT

FOLDER = ROOT / "build" / "clients"
SYSTEM = Path("/usr/bin/python3")
NOT_INHERITED = ("PYTHONPATH", "PYTHONHOME", "VIRTUAL_ENV")


def interpreter(name: str, *packages: str, folder: Path = FOLDER) -> Path:
    """Return the Python of environment `name`, creating it with these packages if needed."""
    home = folder / name
    python, stamp, wanted = home / "bin" / "python", home / "packages", "\n".join(packages)
    if not stamp.exists() or stamp.read_text() != wanted:
        base = SYSTEM if SYSTEM.exists() else Path(sys.executable)
        subprocess.run([base, "-m", "venv", "--clear", home], check=True, env=variables())
        subprocess.run(
            [python, "-m", "pip", "install", "--quiet", *packages], check=True, env=variables()
        )
        stamp.write_text(wanted)
    return python


def variables(**more: str) -> dict[str, str]:
    """Return the environment variables for a third-party program, plus `more`."""
    return {name: value for name, value in os.environ.items() if name not in NOT_INHERITED} | more

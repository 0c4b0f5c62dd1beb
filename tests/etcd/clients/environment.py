"""Virtual environments for programs of others, apart from the project's own.

Decides where each is, what it is made with, and when it is made anew. The system's Python comes
first, because the user who runs PostgreSQL may not be allowed to read the runner's own.
"""
import os
import subprocess
import sys
from pathlib import Path

from tests.support.cluster import ROOT

FOLDER = ROOT / "build" / "clients"
SYSTEM = Path("/usr/bin/python3")
MINE = ("PYTHONPATH", "PYTHONHOME", "VIRTUAL_ENV")


def interpreter(name: str, *packages: str, folder: Path = FOLDER) -> Path:
    """The Python of the environment `name`, which has these packages; made at its first use."""
    home = folder / name
    python, made, wanted = home / "bin" / "python", home / "packages", "\n".join(packages)
    if not made.exists() or made.read_text() != wanted:
        base = SYSTEM if SYSTEM.exists() else Path(sys.executable)
        subprocess.run([base, "-m", "venv", "--clear", home], check=True, env=variables())
        subprocess.run([python, "-m", "pip", "install", "--quiet", *packages], check=True,
                       env=variables())
        made.write_text(wanted)
    return python


def variables(**more: str) -> dict[str, str]:
    """What a program of others gets of our environment, and `more`."""
    return {name: value for name, value in os.environ.items() if name not in MINE} | more

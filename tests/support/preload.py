"""Compiles the libraries with which tests change a process's clocks or disk."""

import shutil
import subprocess
from pathlib import Path

COMPILER = shutil.which("cc") or shutil.which("gcc")


def build_library(source: Path, directory: Path) -> Path:
    """Compile a C file for LD_PRELOAD, and return the library's path."""
    target = directory / f"{source.stem}.so"
    options = "-shared", "-fPIC", "-O1", "-o", target
    subprocess.run([COMPILER or "cc", *options, source, "-ldl"], check=True)
    return target

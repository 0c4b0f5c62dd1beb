"""The PyInstaller hook lists everything that only compiled modules import."""

import re
import runpy
import sys
from pathlib import Path

from dengine.contrib._pyinstaller import hook_directories
from tests.project.imports import loaded
from tests.support.cluster import ROOT

FOUND_ANYWAY = {
    "dengine._system",
    "collections",
    "msgspec",
    "dengine",
    "dengine.errors",
    *sys.builtin_module_names,
}
OPTIONAL = {"gevent"}


def test_the_hook_lists_the_imports_of_compiled_modules():
    [directory] = hook_directories()
    listed = runpy.run_path(str(Path(directory, "hook-dengine.py")))["hiddenimports"]
    imported = {
        module or package
        for source in ROOT.glob("dengine/_core/*/*.pyx")
        for module, package in re.findall(
            r"(?m)^ *(?:from (\S+) import|import ([\w.]+))", source.read_text()
        )
    }
    missing = imported - {*listed} - FOUND_ANYWAY - OPTIONAL
    assert not {name for name in missing if not name.startswith("dengine._core")}
    assert "dengine._core.compiled" in listed


def test_the_hook_lists_the_compiled_module_of_tomli():
    [directory] = hook_directories()
    listed = runpy.run_path(str(Path(directory, "hook-dengine.py")))["hiddenimports"]
    assert {name for name in loaded("import tomli") if name.endswith("__mypyc")} <= {*listed}

"""What a test needs from the machine: root, a kernel facility, or a program such as Nginx.

A test that lacks it is skipped. With DENGINE_CI=1 it fails, because `.ci/run` provides everything.
Such tests are marked `needs`, which also keeps them out of `make test`.
"""

import os
import shutil

import pytest

PATH = f"{os.environ.get('PATH', '')}:/usr/sbin:/usr/local/sbin"
tier = ""  # of the running test


def require(missing: str) -> None:
    """End the current test unless `missing`, the reason why it cannot run, is empty."""
    if missing and os.environ.get("DENGINE_CI") == "1":
        pytest.fail(missing)
    if missing:
        pytest.skip(missing, allow_module_level=True)


def not_installed(name: str) -> str:
    return "" if shutil.which(name, path=PATH) else f"{name} is not installed"


def program(name: str) -> str:
    """Return the path of a required program."""
    assert tier != "quick", f"`make test` must run without {name}: add `needs_program`"
    require(not_installed(name))
    return str(shutil.which(name, path=PATH))


def needs_program(name: str) -> pytest.MarkDecorator:
    return pytest.mark.needs(not_installed(name))


needs_root = pytest.mark.needs("" if os.geteuid() == 0 else "needs root")

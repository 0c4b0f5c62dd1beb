"""Lazy imports: a client does not load the engine, yet every public name is available."""

import json
import subprocess
import sys

import pytest

import dengine
from tests.support.cluster import ROOT

# Each takes tens of milliseconds to import, and a client needs none of them.
HEAVY = {"uvloop", "asyncio", "http.client", "email", "ssl", "msgspec", "prometheus_client", "rich",
         "lz4", "encodings.idna", "opentelemetry"}  # fmt: skip


def loaded(code: str) -> set[str]:
    done = subprocess.run(
        [sys.executable, "-c", f"{code}\nimport json, sys\nprint(json.dumps([*sys.modules]))"],
        cwd=ROOT,
        check=True,
        text=True,
        capture_output=True,
    )
    return set(json.loads(done.stdout.splitlines()[-1]))


def core(modules: set[str]) -> set[str]:
    return {name for name in modules if name.startswith("dengine._core")}


@pytest.mark.parametrize(
    "code",
    [
        "import dengine; dir(dengine); dengine.errors.Error; dengine.__version__",
        "from dengine import Cache, Change, Database, Entry, Event",
        "from dengine.client import Client; Client('localhost:1').close()",
        "from dengine.cli import root; root.get_command(None, 'put')",
    ],
)
def test_client_does_not_load_the_engine(code: str) -> None:
    modules = loaded(code)
    assert not core(modules)
    assert not modules & HEAVY


def test_public_names_are_loaded_on_demand() -> None:
    """This includes submodules that were attributes when the package imported them eagerly."""
    for code in (
        "from dengine import *; Store, Engine, Leadership, Entry; assert open is not None",
        "import dengine; dengine.open; dengine.Engine.open; dengine.config.load",
        "import dengine; dengine.store.Store is dengine.Store or 1 / 0",
        "import dengine.engine; dengine.Store",
    ):
        assert "dengine._core.node.driver" in loaded(code)
    assert set(dengine.__all__) <= set(dir(dengine))
    assert dengine.Entry.__module__ == "dengine"
    for name in ("Nothing", "__wrapped__", "client.Client"):
        assert not hasattr(dengine, name)

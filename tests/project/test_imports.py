"""Lazy imports: a program loads only what it needs, yet every public name is available."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

import dengine
from dengine.cli import COMMANDS, root
from tests.support.cluster import ROOT

# Each takes tens of milliseconds to import, and a client needs none of them.
HEAVY = {"uvloop", "asyncio", "http.client", "email", "ssl", "msgspec", "prometheus_client", "rich",
         "lz4", "encodings.idna", "opentelemetry", "numpy"}  # fmt: skip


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
        "from dengine.cli import root; root(['--help'], standalone_mode=False)",
    ],
)
def test_client_does_not_load_the_engine(code: str) -> None:
    modules = loaded(code)
    assert not core(modules)
    assert not modules & HEAVY


def test_help_lists_the_summary_of_each_command() -> None:
    for name, (_, summary) in COMMANDS.items():
        assert summary == root.get_command(None, name).get_short_help_str(limit=100)


NOT_FOR_STORES = {"asyncio", "ssl", "uvloop", "email", "tomli", "prometheus_client", "rich",
                  "cryptography", "dengine._core.http", "dengine._machines", "numpy"}  # fmt: skip
NOT_FOR_NODES = {"rich", "cryptography", "opentelemetry", "dengine.client", "dengine._api",
                 "dengine._machines", "dengine._server.etcd"}  # fmt: skip


@pytest.mark.parametrize(
    ("code", "unwanted"),
    [
        (
            "dengine.open(path).put('k', 'v')",
            {*NOT_FOR_STORES, "difflib", "httptools", "dengine._shared", "dengine._core.shared"},
        ),
        (
            "with dengine.connect(path) as store: store.put('k', 'v')",
            {*NOT_FOR_STORES, "difflib", "httptools", "dengine.client"},
        ),
        (
            "import dengine.cli as c; c.root(['get', 'k', '--dir', path], standalone_mode=False)",
            {*NOT_FOR_STORES, "dengine._fsck"},
        ),
        ("dengine.open(path).typed('n/', float).put('k', 1.5)", NOT_FOR_STORES),
        ("import dengine._server.shared.helper", {*NOT_FOR_NODES, "prometheus_client", "click"}),
        ("import dengine.cli.serve, dengine._server.service", NOT_FOR_NODES),
    ],
    ids=["open", "connect", "get --dir", "typed", "helper", "serve"],
)
@pytest.mark.long
def test_program_loads_only_what_it_needs(tmp_path: Path, code: str, unwanted: set[str]) -> None:
    with dengine.open(tmp_path) as store:
        store["k"] = "\n"
    assert not loaded(f"import dengine\npath = {str(tmp_path)!r}\n{code}") & unwanted


@pytest.mark.parametrize("shared", [False, True])
@pytest.mark.long
def test_open_store_needs_no_more_modules(tmp_path: Path, shared: bool) -> None:
    """By then the process may have dropped its privileges, or lost its installation."""
    modules = loaded(f"""import dengine, logging, sys
store = dengine.open({str(tmp_path)!r}, shared={shared})
finders, sys.meta_path = sys.meta_path, []
with store, store.lock("lock"), store.watch("k", timeout=30) as watch:
    store.put("k", "v", ttl=60)
    store.transact(lambda txn: txn.put("other", txn.get("k")))
    next(watch), dict(store.items()), store.snapshot(), store.mirror("k").close()
    logging.getLogger("dengine").warning("through the queue")
sys.meta_path = finders""")
    assert "asyncio" not in modules


@pytest.mark.long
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

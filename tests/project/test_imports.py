"""Lazy imports: a program loads only what it needs, yet every public name is available."""

import shutil
from pathlib import Path

import pytest

import dengine
from dengine._model.default_config import as_section, default_table
from dengine._node import datadir
from dengine._shared.options import options_of
from dengine.cli import COMMANDS, root
from dengine.config import single
from tests.project.imports import loaded
from tests.support.cluster import ROOT, Cluster, free_ports

# Each takes tens of milliseconds to import, and a client needs none of them.
HEAVY = {"uvloop", "asyncio", "http.client", "email", "ssl", "msgspec", "prometheus_client", "rich",
         "lz4", "encodings.idna", "opentelemetry", "numpy"}  # fmt: skip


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
NOT_FOR_NODES = {"rich", "cryptography", "opentelemetry", "dengine.client", "dengine._api._async",
                 "dengine._api._sync", "dengine._machines", "dengine._server.etcd"}  # fmt: skip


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
            {*NOT_FOR_STORES, "dengine.cli.fsck"},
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


SLOW = {"inspect", "logging", "msgspec", "dataclasses", "pathlib", "random", "dengine.config"}


@pytest.mark.parametrize(
    ("call", "most", "unwanted"),
    [
        ("dengine.open(closed)", 210, {*SLOW, "socket", "json"}),
        ("dengine.connect(shared)", 150, {*SLOW, "dengine._core.node.driver"}),
        ("dengine.connect(url)", 125, SLOW),
    ],
    ids=["open", "connect", "client"],
)
def test_short_script_imports_few_modules(tmp_path, call, most, unwanted) -> None:
    """The limits have room for a few more modules, and for other versions of Python."""
    dengine.open(tmp_path / "closed").close()
    with Cluster(tmp_path, 1) as cluster:
        node = cluster.nodes[1]
        places = str(tmp_path / "closed"), str(node.data), f"http://127.0.0.1:{node.http}"
        code = f"import dengine\nclosed, shared, url = {places}\nwith {call} as db: db['k'] = 'v'"
        modules = loaded(code) - loaded("")
    assert not modules & unwanted
    assert len(modules) <= most


@pytest.mark.parametrize("strategy", ["DiskFirst", "MemFirst"])
def test_prepared_defaults_are_those_of_the_schema(tmp_path, monkeypatch, strategy) -> None:
    monkeypatch.setattr(datadir, "random_id", lambda: 1)
    monkeypatch.setattr(datadir, "kernel_boot_id", lambda: bytes(16))  # random under gVisor
    checked, table = single(tmp_path, strategy=strategy), default_table(str(tmp_path), strategy)
    assert table == options_of(checked, True, None).settings
    assert vars(datadir.setup_of(as_section(table))) == vars(datadir.setup_of(checked))


def test_node_needs_no_more_modules_for_what_it_does_by_itself(tmp_path: Path) -> None:
    """By then the process may have dropped its privileges, or lost its installation."""
    with dengine.connect(tmp_path) as shared:
        shared.add("count")  # a snapshot then has its session
    loaded(f"""import dengine, os, sys, time
store = dengine.open({str(tmp_path)!r})
finders, sys.meta_path = sys.meta_path, []
with store:
    store.put("k", "v", ttl=0.01)
    while "k" in store:
        time.sleep(0.01)
    os.remove(store.snapshot())
    store.snapshot()
sys.meta_path = finders""")


FEATURES = """
class Counter(dengine.Machine):
    def __init__(self):
        self.n = 0
    @dengine.command
    def add(self, when: datetime.datetime) -> int:
        self.n += 1
        return self.n

def double(n: int) -> int:
    return 2 * n

def use(db):
    with db, db.lock("lock"), db.lease() as lease, db.watch("k", timeout=30) as watch:
        db.put("k", "v", lease=lease)
        db.transact(lambda txn: txn.put("other", txn.get("k")))
        db.typed("t/", list[int]).put("k", [1]), db.once("once", lambda: 1, int)
        dengine.Cache(db, "c/").memoize(ttl=5)(double)(1)
        next(watch), dict(db.items()), db.mirror("k").close(), db.holder("lock"), db.pop("other")

async def use_async(db):
    async with db, db.lock("lock"), db.typed("t/", list[int]).mirror():
        await db.transact(lambda txn: txn.get("k"))

use(dengine.open(f"{root}/own")), use(shared), use(dengine.Client(url))
for db in dengine.Engine.open(f"{root}/own", health_port=port), dengine.AsyncClient(url):
    asyncio.run(use_async(db))
with dengine.open(f"{root}/machine", machines={"c": Counter()}) as store:
    store.machine("c").add(datetime.datetime.now(datetime.UTC))
    store.snapshot()
dict(dengine.open(f"{root}/own", readonly=True))
"""


def installed_copy(tmp_path: Path) -> str:
    """Return code that imports dengine from a copy, in tmp_path/site."""
    shutil.copytree(ROOT / "dengine", tmp_path / "site/dengine")
    return f"import sys\nsys.path[:1] = [{str(tmp_path / 'site')!r}]\nimport dengine\n"


@pytest.mark.long
def test_after_preload_every_feature_works_without_the_installation(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1) as cluster:
        url, [port] = f"http://127.0.0.1:{cluster.nodes[1].http}", free_ports(1)
        loaded(f"""{installed_copy(tmp_path)}
import asyncio, datetime, shutil, sysconfig
root, url, port = {str(tmp_path)!r}, {url!r}, {port}
shared = dengine.connect(f"{{root}}/shared")
dengine.preload()
shutil.rmtree(f"{{root}}/site")
sys.path[:] = [each for each in sys.path if each.startswith(sysconfig.get_path("stdlib"))]
{FEATURES}""")


@pytest.mark.long
def test_late_import_from_another_release_is_refused(tmp_path: Path) -> None:
    with pytest.raises(AssertionError, match="was replaced by another release"):
        loaded(f"""{installed_copy(tmp_path)}
store = dengine.open({str(tmp_path / "data")!r})
open(dengine.version.__file__, "w").write('VERSION = "9.0.0"')
store.lock("lock")""")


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

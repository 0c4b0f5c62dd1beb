"""The helper and the process that starts it: limits, code, working directory and descriptors."""

import asyncio
import json
import os

import pytest

import dengine
from dengine import errors
from dengine._model.remote_errors import pack_error, unpack_error
from dengine._shared.launch import claim
from dengine._shared.options import check_agreement, flattened, leave_out, options_of
from dengine.config import single
from tests.released.versions import PREVIOUS
from tests.shared.ledger import Ledger
from tests.shared.processes import helpers, kill, node_pid
from tests.support.cluster import ROOT, Cluster, request
from tests.support.processes import child, finish

ERRORS = [
    each
    for each in vars(errors).values()
    if isinstance(each, type) and issubclass(each, errors.Error)
]


def output_of(program, *arguments):
    status, out, err = finish(child("import dengine, os, sys\n" + program, *arguments))
    assert (status, err) == (0, "")
    return out.strip()


def test_default_options_have_only_settings_that_the_last_release_knows(path):
    known = json.loads((ROOT / f"tests/released/surface-{PREVIOUS}.json").read_text())["settings"]
    sent = dict(flattened(options_of(single(path), True, None).settings))
    assert sent.keys() <= {*known, "machines"}, "add it to NEWER in dengine/_shared/options.py"


def test_newer_setting_is_sent_unless_it_has_its_default(path, monkeypatch, caplog):
    default = options_of(single(path), True, None)
    monkeypatch.setattr(
        "dengine._shared.options.NEWER", ("etcd.max_txn_ops", "access.audit_prefixes")
    )
    config = single(path, overrides={"etcd.max_txn_ops": 5})
    assert options_of(config, True, None).settings["etcd"]["max_txn_ops"] == 5
    without = options_of(single(path), True, None)
    assert "max_txn_ops" not in without.settings["etcd"]

    monkeypatch.undo()  # a helper of 0.10 also leaves out some defaults
    check_agreement(str(path), default.values(), without)
    assert not caplog.text


@pytest.mark.long
def test_settings_of_a_later_release_are_ignored_and_passed_on(path):
    async def add():
        async with dengine.Engine.open(path, shared=True) as engine:
            return await engine.add("n")

    with dengine.open(path, shared=True) as store:
        settings = store._attachment.options.settings
        settings["access"]["audit_later"] = "text"
        settings["later"] = {"size": 1}
        store._attachment.wanted["access.audit_other"] = True
        kill(node_pid(path))
        assert store.add("n") == 1
        assert store._attachment.options.settings == settings
        assert asyncio.run(add()) == 2
    ignored = "later release: access.audit_later, later"
    assert ignored in (path / "node.log").read_text()


def test_newer_section_is_left_out_with_its_last_setting():
    table = {"raft": {"new": {"a": 1, "b": 2}, "old": {"c": 3}}}
    leave_out(table, "raft.new.a")
    assert table == {"raft": {"new": {"b": 2}, "old": {"c": 3}}}
    leave_out(table, "raft.new.b")
    leave_out(table, "raft.new.unset")
    assert table == {"raft": {"old": {"c": 3}}}


def test_every_error_arrives_as_itself():
    for kind in (*ERRORS, MemoryError, KeyError, OSError, TimeoutError):
        error = unpack_error(pack_error(kind("why")))
        assert isinstance(error, kind)
        assert type(error) is kind if kind in ERRORS else isinstance(error, errors.Error)
        assert error.args == ("why",)


@pytest.mark.parametrize(
    ("limit", "size", "error", "flag"),
    [
        pytest.param("AS", 512 << 20, "NoMemoryError", "-v", marks=pytest.mark.long),
        pytest.param("FSIZE", 2 << 20, "NoSpaceError", "-f", marks=pytest.mark.long),
    ],
)
def test_error_names_the_inherited_limit(path, limit, size, error, flag):
    output = output_of(
        f"""import resource
resource.setrlimit(resource.RLIMIT_{limit}, ({size}, {size}))
with dengine.open(sys.argv[1], shared=True, strategy="MemFirst") as store:
    try:
        for i in range(1000):
            store[str(i)] = bytes(600_000)
    except dengine.errors.{error} as error:
        print(error)""",
        path,
    )
    assert f"inherited a limit of {size} bytes" in output
    assert f"ulimit {flag}" in output


@pytest.mark.long
def test_serving_needs_no_imports_and_no_working_directory(tmp_path, monkeypatch):
    node = Cluster(tmp_path, 1, settings={"access.audit_file": "audit"}).nodes[1]
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONVERBOSE", "1")  # logs each import
    with (
        dengine.open(
            node.config, shared=True, health_port=node.health, machines={"a": Ledger}
        ) as store,
        dengine.Client(f"unix:{node.data}/socket") as client,
    ):
        for each in (store, client):
            with each.lock("lock"):
                each.add("n")
                each.machine("a").pay(1)
                assert list(each.keys("n")) == [b"n"]
        store.snapshot()
        for target in ("/", "/health", "/metrics", "/admin/snapshot"):
            assert request(node.health, "GET", target).status == 200
    starting, serving = (node.data / "node.log").read_text().split(" in process ")
    assert "import '" in starting
    assert "import '" not in serving
    assert "/admin/snapshot" in (tmp_path / "audit").read_text()


@pytest.mark.long
def test_plain_helper_needs_no_imports_either(path, monkeypatch):
    monkeypatch.setenv("PYTHONVERBOSE", "1")
    with dengine.connect(path) as store, dengine.Client(f"unix:{path}/socket") as client:
        for each in (store, client):
            with each.lock("lock"), each.watch("n", timeout=30) as watch:
                each.add("n")
                assert next(watch).changes[0].value == dict(each.items("n"))[b"n"]
        store.snapshot()
    log = (path / "node.log").read_text()  # opened once it has dropped its privileges
    assert "on the last close" in log
    assert "import '" not in log


@pytest.mark.parametrize(
    "code",
    [
        "dengine.connect(sys.argv[1]).close()",
        "from dengine.cli import root; root(['delete', 'k', '--dir', sys.argv[1]])",
    ],
)
@pytest.mark.long
def test_one_helper_is_spawned_before_the_slow_imports(path, code):
    with dengine.open(path) as store:
        store["k"] = ""
    on_spawn = """slow = {"logging", "msgspec", "dengine._core.base", "dengine.client"}
sys.addaudithook(lambda event, _: event == "os.posix_spawn" and print([*slow & {*sys.modules}]))
"""
    assert output_of(on_spawn + code, path) == "[]"


def test_early_helper_ends_if_the_store_cannot_be_opened(path):
    dengine.open(path).close()  # an open store's workers open files at any moment
    descriptors = set(os.listdir("/proc/self/fd"))
    with dengine.open(path):
        with pytest.raises(errors.LockedError):
            dengine.connect(path)
        assert helpers(path) == []
    assert set(os.listdir("/proc/self/fd")) <= descriptors
    with claim(str(path), 0) as claimed:
        assert claimed


@pytest.mark.long
def test_starter_that_adopts_orphans_gets_no_zombie(path):
    assert (
        output_of(
            """import ctypes, pathlib
from tests.shared.processes import node_pid
from tests.support.cluster import eventually
PR_SET_CHILD_SUBREAPER = 36
assert ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) == 0
with dengine.open(sys.argv[1], shared=True):
    status = pathlib.Path(f"/proc/{node_pid(pathlib.Path(sys.argv[1]))}/status")
    print(f"PPid:\\t{os.getpid()}\\n" in status.read_text())
eventually("the helper is reaped", lambda: not status.exists(), 10)""",
            path,
        )
        == "True"
    )


@pytest.mark.long
def test_daemon_closes_all_descriptors_without_a_fork(path):
    """Its next files and sockets get the numbers of the store's connections."""
    assert (
        output_of(
            """import select, socket
with dengine.open(sys.argv[1], shared=True) as store:
    watch = store.watch("n", timeout=10)
    store.add("n"), next(watch)
    os.closerange(3, 100)
    pairs = [socket.socketpair() for _ in range(5)]
    print(store.add("n"), next(watch).revision)
for one, other in pairs:
    assert select.select([one, other], [], [], 0)[0] == []
    one.close(), other.close()""",
            path,
        )
        == "2 2"
    )


@pytest.mark.long
def test_handle_that_outlives_its_modules(path):
    """Python clears the globals of modules that are still referenced, as by Django's reloader."""
    assert (
        output_of(
            """os.store = dengine.open(sys.argv[1], shared=True)
os.pin, sys.kept = os.store._pin(), list(sys.modules.values())""",
            path,
        )
        == ""
    )


def test_disagreement_on_a_setting_that_is_not_sent_names_its_default(path, caplog):
    running = options_of(single(path), True, None)
    check_agreement(str(path), {"etcd.max_txn_ops": 5}, running)
    assert "is already open with etcd.max_txn_ops = 128, not 5" in caplog.text

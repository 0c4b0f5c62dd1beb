"""The options that scripts need: --json, --fence, `lock list`, and `check` of a backup."""

import json
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import dengine as library
from tests.cli.invoke import dengine
from tests.support.cluster import Cluster, eventually

ROWS = [
    {"key": 'a"\n', "value": "é", "revision": 1},
    {"key": "b", "value_base64": "/w==", "revision": 2},
]


@pytest.fixture(params=["--dir", "--endpoint"])
def place(request, tmp_path):
    """Yield a store with ROWS, and the options that name it."""
    with Cluster(tmp_path, 1) as cluster, library.connect(cluster.nodes[1].data) as db:
        db.put('a"\n', "é")
        db.put("b", b"\xff")
        node = cluster.nodes[1]
        yield db, (request.param, node.data if "dir" in request.param else f"127.0.0.1:{node.http}")


def objects(*arguments):
    return [*map(json.loads, dengine(*arguments, status=0).stdout.splitlines())]


def test_json_has_revisions(place):
    db, where = place
    assert objects("get", "b", "--json", *where) == ROWS[1:]
    assert objects("list", "--json", *where) == ROWS
    assert objects("list", "--json", "--reverse", "--limit", 1, *where) == ROWS[1:]
    db.delete("b")
    deleted = {"key": "b", "value": None, "revision": 3}
    assert objects("watch", "--json", "--since", 0, "--limit", 3, *where) == [*ROWS, deleted]


def test_json_of_a_closed_store(tmp_path):
    dengine("put", 'a"\n', "é", "--dir", tmp_path, status=0)
    assert objects("list", "--json", "--dir", tmp_path) == ROWS[:1]
    assert objects("get", 'a"\n', "--json", "--dir", tmp_path) == ROWS[:1]


def test_lock_list_and_fence(place):
    def wait():
        with db.lock("job", label="bob") as lock:
            return lock.token

    db, where = place
    with ThreadPoolExecutor() as pool, db.lock("job", label="ann\tb") as lock:
        waiting = pool.submit(wait)
        eventually("bob waits", lambda: db.count("job/") == 2, 10)
        listed = dengine("lock", "list", *where, status=0).stdout
        first, _ = objects("lock", "list", "job", "--json", *where)
        dengine("put", "k", "1", "--fence", "job", token := lock.token, *where, status=0)
    assert listed == f"job\tholds\t{token}\tb'ann\\tb'\njob\twaits\t{waiting.result()}\tbob\n"
    assert first == {"name": "job", "holds": True, "token": token, "label": "ann\tb"}
    assert dengine("put", "k", "2", "--fence", "job", token, *where).exit_code != 0
    assert (db["k"], dengine("lock", "list", *where, status=0).stdout) == (b"1", "")


def test_check_verifies_a_backup(tmp_path):
    with library.open(tmp_path / "data") as store:
        store["a"] = "1"
        data = Path(store.snapshot()).read_bytes()
    flipped = data[:-30] + bytes([data[-30] ^ 1]) + data[-29:]
    for content, status in (data, 0), (flipped, 2), (data[:-1], 2), (b"text", 2), (b"", 2):
        (tmp_path / "file").write_bytes(content)
        said = dengine("check", tmp_path / "file", status=status).stdout
        assert ("intact" if status == 0 else "damaged") in said


def test_init_takes_the_port_of_the_proxy(tmp_path):
    options = "--hosts", "a,b,c", "--proxy", "nginx", "--proxy-port"
    assert ":8443" in dengine("init", tmp_path / "one", *options, 8443, status=0).stdout
    assert "listen 0.0.0.0:8443" in (tmp_path / "one/nginx.conf").read_text()
    assert "it is also" in dengine("init", tmp_path / "two", *options, 8081).stderr

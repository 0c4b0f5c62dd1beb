"""The log names the client behind a deletion, a costly request or a refusal."""

import json
import logging
import socket
from base64 import b64encode
from contextlib import closing

import pytest

from dengine import Client
from dengine._server.gate import incidents
from dengine._server.gate.incidents import Origin
from dengine._system.rate_limiter import LogRateLimiter
from tests.support.cluster import Cluster, connection_to, eventually, free_ports, request

WAIT_S = 20
SECRET = "s3cret" * 50


class Node:
    def __init__(self, cluster, etcd):
        self.node, self.etcd = cluster.nodes[1], etcd
        admin = (self.node.data / "admin.token").read_text().strip()
        self.admin = {"Authorization": f"Bearer {admin}"}

    def token(self, name):
        body = json.dumps({"rights": ["read", "write", "watch"]}).encode()
        made = request(self.node.health, "PUT", f"/admin/tokens/{name}", body, self.admin)
        return made.json["token"]

    def client(self, name):
        return Client(f"127.0.0.1:{self.node.http}", WAIT_S, token=self.token(name))

    def call_etcd(self, name, path, **fields):
        body = {k: b64encode(v.encode()).decode() for k, v in fields.items()}
        headers = {"Authorization": self.token(name)}
        return request(self.etcd, "POST", f"/v3/{path}", json.dumps(body).encode(), headers)

    def line_of(self, name, words=""):
        def find():
            lines = self.node.log.read_text().splitlines()
            return [each for each in lines if f"by the token '{name}'" in each and words in each]

        assert SECRET not in self.node.log.read_text()
        *_, last = eventually("a line names the token", find, WAIT_S)
        return last.split(" ", 1)[1].split("term=")[1].split(" ", 1)[1]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    [etcd] = free_ports(1)
    settings = {"access.required": True, "watch.max_connections": 1, "etcd.port": etcd}
    with Cluster(tmp_path_factory.mktemp("incidents"), 1, settings=settings) as cluster:
        yield Node(cluster, etcd)


def fill(db, prefix, count=3):
    for at in range(0, count, 100):
        db.update({f"{prefix}{n}": SECRET for n in range(at, min(count, at + 100))})


def test_deleted_prefix(node):
    with node.client("cleaner") as db:
        fill(db, "orders/\n")
        db.delete_range(prefix="orders/\n")
    assert node.line_of("cleaner") == (
        "deleted 3 keys: DELETE '/kv?prefix=orders%2F%0A&limit=10000' by the token 'cleaner' "
        "at 127.0.0.1"
    )


def test_prefix_deleted_in_a_nested_transaction(node):
    with node.client("nested") as db:
        fill(db, "carts/\n")
        db.txn([], [{"txn": {"then": [{"delete_range": {"prefix": "carts/\n"}}]}}])
    assert node.line_of("nested").startswith(
        "deleted 3 keys with the prefix 'carts/\\n': POST '/txn'"
    )


def test_routine_deletions_do_not_hide_another_prefix(node):
    with node.client("nightly") as db:
        for prefix in ["tmp/"] * 8 + ["invoices/"]:
            fill(db, prefix)
            db.delete_range(prefix=prefix)
    assert node.line_of("nightly", "prefix=invoices%2F").startswith("deleted 3 keys")


def test_clear(node):
    with node.client("clearer") as db:
        db.delete_range(start="a")
        fill(db, "all/", incidents.MANY_DELETES)
        db.clear()
    assert node.line_of("clearer").startswith("deleted 100 keys such as 'all/…': POST '/txn'")


def test_refusal_does_not_name_the_previous_token_of_its_connection(node):
    with closing(connection_to(node.node.http, WAIT_S)) as connection:
        for name, size in ("first", 1), ("second", 3_000_000):
            headers = {"Authorization": f"Bearer {node.token(name)}", "Content-Length": str(size)}
            connection.request("PUT", "/kv/a", b"1", headers)
            connection.getresponse().read()
    eventually("it is logged", lambda: "body_too_large" in node.node.log.read_text(), WAIT_S)
    assert "by the token 'first'" not in node.node.log.read_text()


def test_large_value(node):
    with node.client("uploader") as writer, node.client("downloader") as reader:
        writer.put(f"videos/{SECRET}", bytes(200 << 10))
        reader.get(f"videos/{SECRET}")
    for name, method in ("uploader", "PUT"), ("downloader", "GET"):
        assert node.line_of(name).startswith(f"costly request, 200 KiB: {method} '/kv/videos/…'")


def test_range_deleted_on_the_etcd_port(node):
    with node.client("writer") as db:
        fill(db, "jobs/")
    assert node.call_etcd("kube", "kv/deleterange", key="jobs/", range_end="jobs0").status == 200
    assert node.line_of("kube").startswith("deleted 3 keys with the prefix 'jobs/': POST")


def test_large_ranges(node):
    with node.client("reader") as db:
        fill(db, "docs/", 600)
        for _ in range(5):
            assert len(db.scan("docs/").items) == 600
    line = node.line_of("reader")
    assert line.startswith("costly request, ")
    assert "GET '/kv?prefix=docs%2F" in line
    assert node.node.log.read_text().count("'reader'") == 1
    assert node.call_etcd("lister", "kv/range", key="docs/", range_end="docs0").status == 200
    assert "with the prefix 'docs/': POST '/v3/kv/range'" in node.line_of("lister")


def test_refusal_by_compiled_code(node):
    headers = {"Authorization": f"Bearer {node.token('long')}"}
    assert request(node.node.http, "PUT", "/kv/" + "k" * 5000, b"v", headers).status == 413
    line = node.line_of("long")
    assert line.startswith("refused with key_too_large: PUT '/kv/…'")
    assert len(line) < 300


def test_leaked_watches_show_in_the_log_and_on_the_status_page(node):
    token = node.token("leaky")
    with closing(socket.create_connection(("127.0.0.1", node.node.http))) as leaked:
        head = f"Host: localhost\r\nAuthorization: Bearer {token}\r\n\r\n"
        leaked.sendall(f"GET /watch?prefix=ml/ HTTP/1.1\r\n{head}".encode())
        assert leaked.recv(12).endswith(b"200")
        headers = {"Authorization": f"Bearer {token}"}
        assert request(node.node.http, "GET", "/watch?prefix=ml/", None, headers).status == 503
    assert node.line_of("leaky").startswith(
        "refused with too_many_watches: GET '/watch?prefix=ml/'"
    )
    page = request(node.node.health, "GET", "/", None, node.admin).body.decode()
    assert "has refused requests with too_many_watches" in page


@pytest.mark.long
def test_runaway_writer_is_named_and_can_be_revoked(tmp_path):
    settings = {"access.required": True, "limits.memory_bytes": 128 << 20}
    with Cluster(tmp_path, 1, settings=settings) as cluster:
        node = Node(cluster, 0)
        ads = {"Authorization": f"Bearer {node.token('ads')}"}
        port, health = node.node.http, node.node.health
        for number in range(1000):
            status = request(port, "PUT", f"/kv/ads/{number}", bytes(400_000), ads).status
            if status != 200 and cluster.health(1)["memory_full"]:
                path = f"/admin/tokens/new{number}"
                new = request(health, "PUT", path, b'{"rights": ["read"]}', node.admin)
                if new.status != 200:
                    break
                # A node that has just become full frees a few MiB, which the writer then fills.
                eventually("it had room", lambda: "available again" in node.node.log.read_text(), 5)
        assert node.line_of("ads", "refused").startswith("refused with overloaded: PUT '/kv/ads/")
        assert new.status == 503
        assert request(health, "DELETE", "/admin/tokens/ads", None, node.admin).status == 200
        assert request(port, "GET", "/kv/ads/0", None, ads).status == 401


def test_rate_is_bounded_for_one_client_and_for_many(monkeypatch, caplog):
    monkeypatch.setattr(incidents, "by_client", LogRateLimiter())
    for name in ("logged_at", "refusals"):
        monkeypatch.setattr(incidents, name, {})
    caplog.set_level(logging.INFO)
    for number in range(1000):
        incidents.note_refusal("overloaded", Origin("PUT", "one", "10.0.0.1", f"/kv/{number}"))
    assert len(caplog.records) == 2
    for number in range(1000):
        incidents.note_refusal("overloaded", Origin("PUT", f"t{number}", "10.0.0.1"))
    assert len(caplog.records) == incidents.LINES_PER_MINUTE


@pytest.mark.parametrize(
    ("target", "shown"),
    [
        (b"/kv/sessions%2FID?ttl=5", "/kv/sessions/…?ttl=5"),
        ("/item/a&b/ID", "/item/a&b/…"),
        ("/kv/cache/app.report%28%27I%2FD%27%2C%29", "/kv/cache/…"),
        ("/kv?prefix=a&start=a%2FID&end=ID&limit=5", "/kv?prefix=a&start=a/…&end=…&limit=5"),
        ("/watch?key=a/ID", "/watch?key=a/…"),
        ("/v3/kv/range", "/v3/kv/range"),
    ],
)
def test_last_part_of_a_key_is_not_logged(target, shown):
    assert incidents.quoted_target(target) == repr(shown)


def test_bounds_of_a_range_are_logged_like_keys():
    assert incidents.describe_range(None, b"a/ID", b"a/ID\0") == "from 'a/…' up to 'a/…'"


def test_token_in_a_key_is_not_logged(node):
    token = node.token("pasted")
    assert token not in incidents.quoted(f"/kv/{token}")

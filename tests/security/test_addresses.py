"""Every class and command reads an address alike, and sends a token only as that allows."""

import asyncio
import pickle
import socket
import socketserver
import subprocess
import sys
import threading
from contextlib import contextmanager, suppress

import pytest
from click.testing import CliRunner

import dengine
from dengine.cli import COMMANDS, admin, root
from dengine.errors import ConfigError, Error
from tests.support.cluster import Cluster, eventually, free_ports, shipped_with

TOKEN = "web.made-up"
TLS, PLAIN = "TLS", "plaintext"
REFUSAL = b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
ALERT = b"\x15\x03\x03\x00\x02\x02\x28"
# The address, the credentials, the port's response, and what it must receive, in this order.
FORMS = [
    ("https://{port}", "", REFUSAL, [TLS]),
    ("https://{port}", "ca", REFUSAL, [TLS]),
    ("https://{down},{port}", "", REFUSAL, [TLS]),
    ("HTTPS://{down}/, {port}", "ca", REFUSAL, [TLS]),
    ("http://{down},https://{port}", "", REFUSAL, [TLS]),
    ("http://{down},https://{down},{port}", "", REFUSAL, [TLS]),
    ("https://{down},http://{port}", "ca", REFUSAL, [PLAIN]),
    ("http://{down},{port}", "ca", REFUSAL, [PLAIN]),
    ("{port}", "", REFUSAL, [PLAIN]),
    ("{port}", "ca", REFUSAL, [TLS]),
    ("{port}", "certificate", REFUSAL, [TLS]),
    ("{port}", "ca", ALERT, [TLS]),
    ("{port}", "ca", b"", [TLS]),
    ("{port}", "ca", b"\x00 neither", [TLS]),
    ("{down},{port}", "certificate", ALERT, [TLS]),
]
TIMEOUT_S = 0.15
NO_TLS = "the server does not use TLS; to do without it, start the address with http://"
LINES = """
    put k v --endpoint
    get k --endpoint
    delete k --endpoint
    list --endpoint
    watch --endpoint
    export --endpoint
    import lines --endpoint
    lease list --endpoint
    lock list --endpoint
    run --lead name --endpoint
    history --since 0 --health
    undo k --since 0 --yes --health
    compact --yes --health
    status --health
    snapshot --health
    transfer --health
    member list --health
    upgrade --health
    token list --health
    rejoin db --config-path node.toml --health
    backup
"""
ARGUMENTS = {line.split()[0]: line.split() for line in LINES.strip().splitlines()}
AFTER = {"backup": ["file"], "run": ["--", "true"]}
NEED_THE_FIRST = ("snapshot", "upgrade", "rejoin", "compact")
CLASSES = {
    "Client": lambda url: dengine.Client(url, timeout=TIMEOUT_S),
    "Client of a list": lambda url: dengine.Client(url.split(","), timeout=TIMEOUT_S),
    "pickled Client": lambda url: pickle.loads(pickle.dumps(CLASSES["Client"](url))),
    "AsyncClient": lambda url: dengine.AsyncClient(url, timeout=TIMEOUT_S),
    "connect": lambda url: dengine.connect(f"{url}?timeout={TIMEOUT_S}"),
    "connect_async": lambda url: dengine.connect_async(f"{url}?timeout={TIMEOUT_S}"),
}


@contextmanager
def listening(*responses):
    """Yield an address, and how each connection to it began. The last response is repeated."""
    received = []

    def handle(connection, *_):
        with suppress(ConnectionError):
            if data := connection.recv(1 << 16):
                received.append(TLS if data.startswith(b"\x16\x03") else PLAIN)
                connection.sendall(responses[min(len(received), len(responses)) - 1])

    [port] = free_ports(1)
    with socketserver.TCPServer(("127.0.0.1", port), handle, bind_and_activate=False) as server:
        server.socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        server.server_bind()
        server.server_activate()
        thread = threading.Thread(target=server.serve_forever, args=(0.005,))
        thread.start()
        try:
            yield f"127.0.0.1:{port}", received
        finally:
            server.shutdown()
            thread.join()


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    directory = tmp_path_factory.mktemp("addresses")
    done = CliRunner().invoke(root, ["certificates", "n1=127.0.0.1", "--out", str(directory)])
    assert done.exit_code == 0, done.output
    (directory / "lines").write_text('{"key": "k", "value": "v"}\n')
    (directory / "node.toml").write_text(shipped_with({}))
    dengine.open(directory / "db").close()
    return directory


def call(caller, address, has_arrived):
    """Send one request, which fails."""

    async def put(client):
        async with client:
            await client.put("k", "v")

    if caller in ARGUMENTS:
        timeout = [] if caller == "rejoin" else ["--timeout", str(TIMEOUT_S)]
        arguments = [*ARGUMENTS[caller], address, *timeout, *AFTER.get(caller, [])]
        if caller == "run":  # it retries for ever
            with subprocess.Popen([sys.executable, "-m", "dengine", *arguments]) as process:
                try:
                    eventually("it connects", has_arrived, 30)
                finally:
                    process.kill()
        else:
            done = CliRunner().invoke(root, arguments)
            assert done.exit_code in (1, 3, 4), done.output
        return
    client = CLASSES[caller](address)
    if isinstance(client, dengine.AsyncClient):
        with pytest.raises(Error):
            asyncio.run(put(client))
    else:
        with client, pytest.raises(Error):
            client.put("k", "v")


@pytest.mark.long
@pytest.mark.parametrize("caller", [*CLASSES, *ARGUMENTS])
def test_first_bytes_on_the_wire(caller, files, closed, monkeypatch):
    monkeypatch.chdir(files)
    monkeypatch.setenv("DENGINE_ACCESS_TOKEN", TOKEN)
    monkeypatch.setenv("DENGINE_KEY", "n1.key")
    for form, credentials, response, expected in FORMS:
        if caller.startswith("connect") and "://" not in form:
            continue  # it requires a scheme
        if caller in NEED_THE_FIRST and "{down}" in form:
            continue
        monkeypatch.setenv("DENGINE_CA", "ca.crt" if credentials == "ca" else "")
        monkeypatch.setenv("DENGINE_CERTIFICATE", "n1.crt" if credentials == "certificate" else "")
        down = closed.removeprefix("http://")
        found = first_bytes(caller, form.replace("{down}", down), response, len(expected))
        assert found == expected, (form, credentials, response)


def first_bytes(caller, form, response, count):
    """Call a port until it has received `count` kinds of connections, and return all kinds."""

    def has_arrived():
        return len(set(received)) >= count

    with listening(response) as (port, received):
        for _ in range(10):  # on a busy machine, a call may time out before it connects
            if not has_arrived():
                call(caller, form.format(port=port), has_arrived)
    return [*dict.fromkeys(received)]


def test_every_command_that_connects_is_covered():
    def connects(command):
        inner = getattr(command, "commands", {}).values()
        return any(each.name == "token_file" for each in command.params) or any(
            map(connects, inner)
        )

    assert {name for name in COMMANDS if connects(root.get_command(None, name))} == set(ARGUMENTS)


def test_address_that_has_spoken_tls_never_falls_back(files):
    with (
        listening(ALERT, REFUSAL) as (address, received),
        dengine.Client(address, ca=files / "ca.crt", timeout=TIMEOUT_S) as client,
    ):
        for _ in range(20):
            with pytest.raises(Error):
                client.get("k")
            if len(received) > 2:
                break
        assert client.__getstate__()["endpoints"] == [f"https://{address}"]
    assert received[:3] == [TLS] * 3


def test_ca_must_be_readable_and_selects_the_port_of_https(files):
    with pytest.raises(ConfigError, match="No such file"):
        dengine.Client("localhost:1", ca=files / "missing")
    with dengine.Client("localhost", ca=files / "ca.crt") as client:
        assert client.__getstate__()["endpoints"] == ["https://localhost:443"]


@pytest.mark.parametrize(
    ("host", "has_token", "scheme"),
    [
        *((host, True, "http") for host in ("localhost", "127.0.0.1", "127.9.9.9", "[::1]")),
        *(
            (host, True, "https")
            for host in ("db1", "192.0.2.1", "[2001:db8::1]", "127.0.0.1.test")
        ),
        ("db1", False, "http"),
    ],
)
def test_token_leaves_the_machine_only_with_tls(monkeypatch, host, has_token, scheme):
    monkeypatch.setenv("DENGINE_ACCESS_TOKEN", TOKEN if has_token else "")
    with dengine.Client(f"{host}:1") as client:  # it connects only for a request
        assert client.__getstate__()["endpoints"] == [f"{scheme}://{host}:1"]
    assert admin.urls_of(f"{host}:1") == [f"{scheme}://{host}:1"]
    assert admin.urls_of(f"http://{host}:1") == [f"http://{host}:1"]


def test_token_file_that_is_still_empty_counts_as_a_token(tmp_path):
    (tmp_path / "token").touch()
    with dengine.Client("db1:1", token=tmp_path / "token") as client:
        assert client.__getstate__()["endpoints"] == ["https://db1:1"]


def test_default_addresses_use_tls_with_a_ca(files, monkeypatch):
    assert admin.url_of(admin.HEALTH) == "http://127.0.0.1:10001"
    monkeypatch.setenv("DENGINE_CA", str(files / "ca.crt"))
    assert admin.url_of(admin.HEALTH) == "https://127.0.0.1:10001"


@pytest.mark.long
@pytest.mark.parametrize("has_tls", [False, True])
def test_ca_without_a_scheme_works_only_with_tls(tmp_path, files, monkeypatch, has_tls):
    cluster = Cluster(tmp_path, n=1)
    node, ca = cluster.nodes[1], str(files / "ca.crt")
    monkeypatch.setenv("DENGINE_CA", ca)
    if has_tls:
        cluster.encrypt(files)
    with cluster, dengine.Client(f"127.0.0.1:{node.http}", timeout=20 if has_tls else 2) as client:
        if has_tls:
            assert client.put("k", "v") == 1
        else:
            with pytest.raises(Error, match=NO_TLS):
                client.put("k", "v")
        arguments = ["backup", f"127.0.0.1:{node.health}", str(tmp_path / "file")]
        assert ("1 keys" if has_tls else NO_TLS) in CliRunner().invoke(root, arguments).output

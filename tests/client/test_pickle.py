"""A pickled client keeps its settings and leaves its connections behind."""

import multiprocessing
import pickle
from contextlib import chdir
from pathlib import Path

import pytest

from dengine import AsyncClient, Client
from dengine._security.ca import CertSpec, write_certificates
from tests.support.cluster import Cluster
from tests.support.engines import run


def count(client):
    async def add():
        async with client:
            return await client.add("n")

    if isinstance(client, AsyncClient):
        return run(add())
    with client:
        return client.add("n")


@pytest.mark.long
def test_spawned_processes_with_tls_and_tokens(tmp_path):
    write_certificates(tmp_path / "certs", [CertSpec("n1", ("127.0.0.1",))], 30)
    cluster = Cluster(tmp_path, 1)
    cluster.encrypt(tmp_path / "certs", access__required=True)
    with cluster, multiprocessing.get_context("spawn").Pool(2) as pool:
        node = cluster.nodes[1]
        url, file = f"https://127.0.0.1:{node.http}", node.data / "admin.token"
        with Client(url, 60, token=file.read_text(), ca=tmp_path / "certs/ca.crt") as client:
            assert client.add("n") == 1
            other = AsyncClient(url, 60, token=file, ca=tmp_path / "certs/ca.crt")
            assert sorted(pool.map_async(count, [client, other] * 2).get(60)) == [2, 3, 4, 5]
            assert client.add("n") == 6


def test_settings_are_kept(tmp_path):
    (tmp_path / "token").write_text("from-the-file")
    with chdir(tmp_path):
        data = pickle.dumps(
            AsyncClient(
                "http://[::1]:1,unix:a,b",
                7,
                max_calls=8,
                silence=9,
                ca="ca",
                token=Path("token"),
                certificate=("crt", "key"),
            )
        )
    assert b"from-the-file" not in data
    client = pickle.loads(data)
    assert (client._timeout, client._max_calls, client._silence) == (7, 8, 9)
    assert [each.url for each in client._endpoints] == ["http://[::1]:1", f"unix:{tmp_path}/a,b"]
    assert client._endpoints[0].credentials == (
        "from-the-file",
        *(str(tmp_path / name) for name in ("token", "ca", "crt", "key")),
    )


def test_credentials_do_not_come_from_the_receiver(monkeypatch):
    data = pickle.dumps(Client("a:1"))
    for name in ("ACCESS_TOKEN", "TOKEN_FILE", "CA", "CERTIFICATE", "KEY"):
        monkeypatch.setenv(f"DENGINE_{name}", "other")
    assert not any(pickle.loads(data)._endpoints[0].credentials)

"""etcd clients while a running cluster is being secured, with `tls.mixed` and optional tokens."""

from __future__ import annotations

import ssl
from pathlib import Path

import pytest

from dengine._security.ca import CertSpec, write_certificates
from tests.etcd.clients.gateways import Gateways
from tests.etcd.grpc_client import Channel, needs_grpc
from tests.etcd.harness import call
from tests.etcd.streams import fetch, watch
from tests.security.harness import token_request
from tests.support.cluster import CONTEXTS

pytestmark = [pytest.mark.long, needs_grpc]


def test_token_is_checked_before_it_is_required(tmp_path: Path) -> None:
    with Gateways(tmp_path, 1) as cluster, Channel(port := cluster.ports[1]) as channel:
        created = token_request(cluster.nodes[1].health, "", "PUT", "web", {"rights": ["read"]})
        token = created.json["token"]
        for password in (token, token.partition(".")[2]):
            login = call(port, "auth/authenticate", name="web", password=password)
            assert login.json["token"] == token
            assert channel("Authenticate", name="web", password=password).token == token
        assert call(port, "auth/authenticate", name="root", password="other").json["code"] == 9
        with Channel(port, token=token) as reader, Channel(port, token="other") as proxied:
            assert reader.start("Put", key=b"k").error()[0] == 7
            for each in (channel, proxied):
                each("Put", key=b"k")
            stream = watch(channel, key=b"k")
            assert token_request(cluster.nodes[1].health, "", "DELETE", "web").status == 200
            assert reader.start("Range", key=b"k").error()[0] == 16
            assert channel.start("Authenticate", name="web", password=token).error()[0] == 3
            channel("Put", key=b"k")
            assert stream.next().events


@pytest.mark.parametrize("has_urls", [False, True])
def test_member_list_keeps_a_client_on_its_scheme(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_urls: bool
) -> None:
    write_certificates(certs := tmp_path / "certs", [CertSpec("n1", ("127.0.0.1",))], 30)
    cluster = Gateways(tmp_path, 1)
    if not has_urls:
        cluster.urls.clear()
    cluster.encrypt(certs, mixed=True)
    port, tls = cluster.ports[1], ssl.create_default_context(cafile=certs / "ca.crt")
    with cluster:
        for scheme, context in (("http", None), ("https", tls)):
            url = f"{scheme}://127.0.0.1:{port}"
            if context:
                monkeypatch.setitem(CONTEXTS, port, context)
            assert call(port, "cluster/member/list").json["members"][0]["clientURLs"] == [url]
            with Channel(port, context) as channel:
                assert list(channel("MemberList").members[0].clientURLs) == [url]
                assert url in str(fetch(channel, "/v3/cluster/member/list"))

"""A listener on a busy node. It drops only the clients that keep it waiting."""

import asyncio
import socket
import ssl
from contextlib import ExitStack, asynccontextmanager, suppress
from types import SimpleNamespace

import pytest

from dengine._node import transport
from dengine._security.ca import CertSpec, write_certificates
from tests.support.engines import run, until

HOST = "127.0.0.1"
CLIENTS = 100


@pytest.fixture(scope="module")
def identity(tmp_path_factory):
    folder = tmp_path_factory.mktemp("certs")
    write_certificates(folder, [CertSpec("n1", (HOST,))], 30)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "n1.crt", folder / "n1.key")
    trust = ssl.create_default_context(cafile=folder / "ca.crt")
    return SimpleNamespace(mixed=False, contexts=SimpleNamespace(clients=context), trust=trust)


@asynccontextmanager
async def listening(identity=None):
    """Yield a listener, its address, and the transports that it has passed on."""

    class Protocol(asyncio.Protocol):
        def connection_made(self, made):
            served.append(made)

    served = []
    port = socket.create_server((HOST, 0))
    listener = await transport.listen(port, Protocol, identity)
    try:
        yield listener, port.getsockname(), served
    finally:
        listener.close()
        await asyncio.sleep(0)  # for the last `connection_made`; an open transport hangs uvloop
        await until("its handshakes end", lambda: not listener.sockets)
        for each in served:
            each.abort()


def test_many_plaintext_connections_are_accepted_in_each_iteration():
    async def main():
        async with listening() as (_, address, served):
            for _ in range(CLIENTS):
                stack.enter_context(socket.create_connection(address))
            for _ in range(CLIENTS // 8):
                await asyncio.sleep(0)
            assert len(served) == CLIENTS

    with ExitStack() as stack:
        run(main(), uv=True)


def test_handshakes_that_wait_for_the_node_stay_in_the_backlog(identity, monkeypatch):
    async def main():
        async with listening(identity) as (listener, address, served):
            listener._turns.share_s = 0
            for _ in range(CLIENTS):
                stack.enter_context(socket.create_connection(address)).sendall(hello)
            await until(
                "handshakes wait", lambda: listener._turns.waiting and not listener._is_accepting
            )
            accepted = listener.sockets
            await until("all of them do", lambda: listener._turns.waiting == len(accepted) - 1)
            for _ in range(round(2 * transport.HANDSHAKE_S / transport.SWEEP_S)):
                listener._timer.cancel()
                listener._sweep()
                await asyncio.sleep(0)
            assert listener.sockets == accepted
            assert len(accepted) < CLIENTS
            listener._turns.share_s = 0.01
            _, writer = await asyncio.open_connection(*address, ssl=identity.trust)
            await until("a later client is served", lambda: served)
            writer.transport.abort()

    monkeypatch.setattr(transport, "SWEEP_S", 600)
    monkeypatch.setattr(transport, "HANDSHAKE_S", 6000)
    with suppress(ssl.SSLWantReadError):
        sent = ssl.MemoryBIO()
        identity.trust.wrap_bio(ssl.MemoryBIO(), sent, server_hostname=HOST).do_handshake()
    hello = sent.read()
    with ExitStack() as stack:
        run(main(), uv=True)


def test_silent_clients_make_room_and_are_logged_once(identity, monkeypatch, caplog):
    async def main():
        async with listening(identity) as (_, address, served):
            for _ in range(CLIENTS):
                stack.enter_context(socket.create_connection(address))
            _, writer = await asyncio.open_connection(*address, ssl=identity.trust)
            await until("it is served", lambda: served)
            writer.transport.abort()

    monkeypatch.setattr(transport, "MAX_HANDSHAKES", CLIENTS)
    monkeypatch.setattr(transport, "CROWDED_S", 0)
    monkeypatch.setattr(transport, "HANDSHAKE_S", 6000)
    with ExitStack() as stack:
        run(main(), uv=True)
    assert caplog.messages == [
        f"refused a client at {HOST}: it did not complete its handshake in time"
    ]

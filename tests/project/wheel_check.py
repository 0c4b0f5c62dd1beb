"""Smoke test for an installed wheel. Run it outside the checkout; it prints OK on success.

It covers a Store, a shared one, an Engine, the command line, and a cluster with clients. The wheel
must have gRPC, so build it with libnghttp2-dev installed.
"""

import asyncio
import socket
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from importlib import import_module, metadata
from pathlib import Path
from urllib.request import urlopen

import dengine


def grpc() -> None:
    import_module("dengine._core.http.http2")  # missing if the build found no libnghttp2-dev
    licenses = metadata.metadata("dengine").get_all("License-File") or []
    assert "dengine/_core/http/nghttp2.LICENSE" in licenses, licenses


def store(directory: Path) -> None:
    with dengine.open(directory) as s:
        s[b"k"] = b"v"
        assert s[b"k"] == b"v"
    with dengine.open(directory, shared=True) as s:
        assert s.typed("n/", int).get("missing") is None
        assert s[b"k"] == b"v"


def page(port: int) -> None:
    for path in ("", "page/page.css", "page/page.js", "page/icon.svg"):
        with urlopen(f"http://127.0.0.1:{port}/{path}") as response:
            assert response.read(), f"missing status page file: {path}"


async def engine(directory: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    async with dengine.Engine.open(directory, health_port=port) as e:
        revision = await e.put(b"k", b"v")
        assert await e.get(b"k") == b"v"
        assert e.get_eventual(b"k") == b"v"
        assert await e.delete(b"k", if_revision=revision)
        await asyncio.to_thread(page, port)


def cluster(directory: Path) -> None:
    """Start three nodes, write to one, read from each, and stop them with SIGTERM."""
    with ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(9)]
        ports = [each.getsockname()[1] for each in sockets]
    http, health, raft = ports[:3], ports[3:6], ports[6:]
    members = ", ".join(f'{{ id = {i + 1}, address = "127.0.0.1:{raft[i]}" }}' for i in range(3))
    directory.mkdir()
    nodes = []
    with ExitStack() as stack:
        for i in range(3):
            file = directory / f"n{i + 1}.toml"
            file.write_text(
                f'[cluster]\nnode_id = {i + 1}\ndb_root_dir = "{directory}/{file.stem}"\n'
                f"initial_cluster = [{members}]\n"
                f"[http]\nport = {http[i]}\nhealth_port = {health[i]}\n"
            )
            serve = ["serve", "--config-path", str(file), "--log-level", "error"]
            nodes.append(subprocess.Popen([sys.executable, "-m", "dengine", *serve]))
            stack.callback(nodes[i].wait)
            stack.callback(nodes[i].terminate)
        with dengine.Client([f"http://127.0.0.1:{http[0]}"], timeout=60) as first:
            first.put("k", "v")
        for port in http:
            with dengine.Client([f"http://127.0.0.1:{port}"], timeout=60) as client:
                assert client.get("k") == b"v"
    assert [node.returncode for node in nodes] == [0, 0, 0], nodes


if __name__ == "__main__":
    package = Path(dengine.__file__).resolve().parent
    assert not (package.parent / "setup.py").exists(), f"this is a checkout: {package.parent}"
    assert (package / "py.typed").exists(), "the types are not in the wheel"
    assert (package / "monitoring" / "alerts.yml").exists(), "the alerts are not in the wheel"
    grpc()
    output = subprocess.run(
        [sys.executable, "-m", "dengine", "--version"], check=True, text=True, capture_output=True
    ).stdout
    assert output == f"dengine {dengine.__version__}\n", output
    subprocess.run(
        [
            sys.executable,
            "-c",
            "import dengine.client, sys; assert 'dengine._core' not in sys.modules",
        ],
        check=True,
    )
    with tempfile.TemporaryDirectory() as scratch:
        flags = "--force --for systemd --for compose --for kubernetes --proxy nginx --proxy haproxy"
        subprocess.run(
            [sys.executable, "-m", "dengine", "init", scratch, *flags.split()],
            check=True,
            stdout=subprocess.DEVNULL,
        )
        store(Path(scratch, "store"))
        asyncio.run(engine(Path(scratch, "engine")))
        cluster(Path(scratch, "cluster"))
    print("OK")

"""Smoke test for an installed wheel. Run it outside the checkout; it prints OK on success.

It covers a Store, a shared one, an Engine, the command line, and a server with a client. The wheel
must have gRPC, so build it with libnghttp2-dev installed.
"""

import asyncio
import socket
import subprocess
import sys
import tempfile
import threading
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


def server(directory: Path) -> None:
    """Start a server, wait for its startup log line, use it, and stop it with SIGTERM."""
    with ExitStack() as stack:
        sockets = [stack.enter_context(socket.socket()) for _ in range(3)]
        for each in sockets:
            each.bind(("127.0.0.1", 0))
        http, health, raft = [each.getsockname()[1] for each in sockets]
    directory.mkdir()
    (directory / "node.toml").write_text(
        f'[cluster]\nnode_id = 1\ndb_root_dir = "{directory}/db"\n'
        f'initial_cluster = [{{ id = 1, address = "127.0.0.1:{raft}" }}]\n'
        f"[http]\nport = {http}\nhealth_port = {health}\n"
    )
    with subprocess.Popen(
        [sys.executable, "-m", "dengine", "serve", "--config-path", directory / "node.toml"],
        stderr=subprocess.PIPE,
        text=True,
    ) as node:
        watchdog = threading.Timer(60, node.kill)
        watchdog.start()
        assert node.stderr is not None
        started = next((line for line in node.stderr if "serving on" in line), "")
        assert started, "the server did not log that it is serving"
        with dengine.Client([f"http://127.0.0.1:{http}"]) as client:
            client.put("k", "v")
            assert client.get("k") == b"v"
        node.terminate()
        node.stderr.read()
        watchdog.cancel()
    assert node.returncode == 0, node.returncode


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
        server(Path(scratch, "server"))
    print("OK")

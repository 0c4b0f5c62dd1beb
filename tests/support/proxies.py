"""Runs Nginx or HAProxy with the shipped configuration, on ports that the test chooses."""

import re
import shutil
import ssl
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

import pytest

from dengine.cli.deploy.plan import Plan
from dengine.cli.deploy.proxies import proxy as generated
from tests.support.cluster import CONTEXTS, ROOT, eventually, free_ports, request
from tests.support.requirements import needs_program, program

SHIPPED = [8081, 8082, 8083, 10001, 10002, 10003]
FRONT = {"nginx": 8080, "haproxy": 8090}
proxies = pytest.mark.parametrize(
    "name", [pytest.param(name, marks=needs_program(name)) for name in FRONT]
)


@contextmanager
def proxy(name: str, ports: list[int], folder: Path, certs: Path | None = None) -> Iterator[int]:
    """Run the shipped configuration with `ports` in place of SHIPPED; yield the frontend port."""
    with proxy_process(name, ports, folder, certs=certs) as (front, _):
        yield front


@contextmanager
def proxy_process(
    name: str,
    ports: list[int],
    folder: Path,
    changes: Mapping[str, str] | None = None,
    certs: Path | None = None,
) -> Iterator[tuple[int, "subprocess.Popen[bytes]"]]:
    """Like `proxy`, but also yield the process. `changes` replaces words in the configuration.

    With `certs`, which has ca.crt and proxy.crt, it is that of `dengine init --secure`.
    """
    binary = program(name)
    (front,) = free_ports(1)
    source = ROOT / "config" / {"nginx": "nginx.conf", "haproxy": "haproxy.cfg"}[name]
    text = source.read_text()
    if certs is not None:
        text = generated(name, Plan(proxies=(name,), secure=True))
        shutil.copytree(certs, folder, dirs_exist_ok=True)
        CONTEXTS[front] = ssl.create_default_context(cafile=certs / "ca.crt")
    for old, new in zip([FRONT[name], *SHIPPED], [front, *ports], strict=True):
        text = re.sub(rf"\b{old}\b", str(new), text)
    for word, other in (changes or {}).items():
        text, count = re.subn(rf"\b{word}\b", other, text)
        assert count, f"{source.name} has no {word}"
    config = folder / source.name
    config.write_text(text)
    (folder / "logs").mkdir()
    command = {
        "nginx": [binary, "-p", str(folder), "-c", str(config), "-e", "stderr"],
        "haproxy": [binary, "-f", str(config)],
    }[name]
    process = subprocess.Popen(command)
    try:
        eventually(f"{name} listens", lambda: request(front, "GET", "/kv/none").status, 5.0)
        yield front, process
        assert process.poll() is None, f"{name} exited with {process.returncode}"
    finally:
        process.terminate()
        try:
            process.wait(5.0)
        finally:
            process.kill()
            process.wait()

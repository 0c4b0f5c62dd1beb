"""Runs the examples of a page of the manual.

The code blocks of a page run in order, in a temporary directory with a copy of `config/`. A `text`
block is the expected output of the block before it. Default ports are replaced with free ones.
Nothing is built or installed: `make test` and `pip install .` are skipped, and `make start-cluster`
runs only the last command of its recipe. Commands that generate clients, which the HTTP guides of
earlier releases have, are skipped too.
"""

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple

from tests.support.cluster import ROOT, SLOWDOWN, eventually, free_ports, request
from tests.support.requirements import PATH, not_installed, require

DOCS = ROOT / "docs"
README = ROOT / "README.md"
HTTP_PORTS, HEALTH_PORTS = (8081, 8082, 8083), (10001, 10002, 10003)
PORTS = (*HTTP_PORTS, *HEALTH_PORTS, 9081, 9082, 9083, 8080, 8090)
PORTS += (8001, 8002, 8003, 8004, 10004, 9084)  # of docs/embedding.md
# Commands that keep running, and the ports on which they respond once they are up.
SERVERS = {
    "make start-cluster": HEALTH_PORTS,
    "make start-nginx": (8080,),
    "haproxy -f": (8090,),
    "dengine serve": (10001,),
    "make start-shop": (*HEALTH_PORTS, 8001, 8002, 8003),
    "mkdir -p logs && nginx": (8080,),
    ".venv/bin/python examples/shop/app.py": (),
}
FENCED = re.compile(r"^```(\w*)\n(.*?)\n```$", re.MULTILINE | re.DOTALL)
INSTALLS = re.compile(r"^(go|npm|mvn|python3 -m venv generator)\s|(make test|pip install \.)$")
TIMEOUT_S = 60.0
STOP_TIMEOUT_S = 15.0 * SLOWDOWN


def run_page(page: Path, directory: Path, config: Path = ROOT / "config") -> None:
    """Run the examples with this checkout's package, and check their output."""
    assert blocks(page)
    with closing(Shell(directory, config)) as shell:
        for block in blocks(page):
            for proxy in ("nginx", "haproxy"):
                if proxy in block.code:
                    require(not_installed(proxy))
            output = shell.execute(block)
            assert block.output in (None, output), (page, block.code)


class Block(NamedTuple):
    language: str
    code: str
    output: str | None  # None if the page does not show it


def blocks(page: Path) -> list[Block]:
    """Return the code blocks of a page, each with its expected output."""
    found: list[Block] = []
    for language, body in FENCED.findall(page.read_text()):
        if language == "text":
            found[-1] = found[-1]._replace(output=body)
        else:
            found.append(Block(language, body, None))
    return found


class Shell:
    """Runs code blocks in a directory, and keeps track of the servers that they start."""

    def __init__(self, directory: Path, config: Path) -> None:
        self.directory = directory
        self.ports = dict(zip(PORTS, free_ports(len(PORTS)), strict=True))
        self.servers: list[subprocess.Popen[bytes]] = []
        shutil.copytree(config, directory / "config")
        shutil.copytree(ROOT / "examples/shop", directory / "examples/shop")
        for file in (*directory.glob("config/*"), *directory.glob("examples/shop/*.*")):
            file.write_text(self.with_free_ports(file.read_text()))
        (directory / "bin").mkdir()
        (directory / ".venv").mkdir()
        (directory / ".venv/bin").symlink_to("../bin")
        for name, options in (("dengine", "-m dengine"), ("pytest", "-m pytest"), ("python", "")):
            script = directory / "bin" / name
            script.write_text(f'#!/bin/sh\nexec {shlex.quote(sys.executable)} {options} "$@"\n')
            script.chmod(0o755)
        self.environment = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith(("DENGINE", "MAKE", "PYTEST"))
        }
        self.environment |= {
            "PATH": f"{directory / 'bin'}:{PATH}",
            "PYTHONPATH": str(ROOT),
            "PYTEST_DEBUG_TEMPROOT": str(directory),
            "DENGINE_ENDPOINT": self.urls(HTTP_PORTS),
            "DENGINE_HEALTH": self.urls(HEALTH_PORTS),
        }

    def urls(self, ports: tuple[int, ...]) -> str:
        return ",".join(f"http://127.0.0.1:{self.ports[port]}" for port in ports)

    def with_free_ports(self, text: str) -> str:
        return re.sub(r"\b\d{4,5}\b", lambda m: str(self.ports.get(int(m[0]), m[0])), text)

    def run(self, *command: str, stdin: str = "") -> str:
        """Return the output of a command, which must succeed without warnings."""
        done = subprocess.run(
            command,
            cwd=self.directory,
            env=self.environment,
            text=True,
            input=stdin,
            capture_output=True,
            timeout=TIMEOUT_S * SLOWDOWN,
        )
        assert done.returncode == 0, (stdin, done)
        assert not done.stderr or "dengine run" in stdin, (stdin, done)  # it logs to stderr
        return done.stdout.rstrip("\n")

    def execute(self, block: Block) -> str:
        """Run a block and return its output. A block that starts with `# NAME.py` is saved."""
        code = self.with_free_ports(block.code)
        if file := re.match(r"# (\w+\.py)\n", code):
            (self.directory / file[1]).write_text(code)
        elif block.language == "python":
            return self.run(sys.executable, "-W", "error", "-", stdin=code)
        elif server := next((name for name in SERVERS if code.startswith(name)), None):
            self.start(shlex.split(code), SERVERS[server])
        elif not INSTALLS.search(code):
            assert block.language == "sh", block
            return self.run("sh", "-e", stdin=code)
        return ""

    def start(self, command: list[str], ports: tuple[int, ...]) -> None:
        """Start a server and wait until it responds."""
        if "&&" in command:
            self.run(*command[: command.index("&&")])
            command = command[command.index("&&") + 1 :]
        elif {"start-cluster", "start-shop"} & {*command}:
            recipe = self.run("make", "--no-print-directory", "-C", str(ROOT), "-n", command[1])
            command = shlex.split(recipe.replace("\\\n", " ").splitlines()[-1])
            assert command.pop(0) == "exec"
        elif command[0] == "make":
            command[1:1] = ["-f", str(ROOT / "Makefile")]
        with (self.directory / f"server{len(self.servers)}.log").open("wb") as log:
            self.servers.append(
                subprocess.Popen(
                    command,
                    cwd=self.directory,
                    env=self.environment,
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    start_new_session=True,
                )
            )
        for port in ports:
            path = "/ready" if port in HEALTH_PORTS else "/openapi.json"
            eventually(
                f"{command} serves on {port}",
                lambda port=port, path=path: request(self.ports[port], "GET", path).status == 200,
                TIMEOUT_S,
            )

    def close(self) -> None:
        """Terminate the servers. Kill any that do not stop, along with their nodes."""
        for server in self.servers:
            os.killpg(server.pid, signal.SIGTERM)  # none has been reaped, so each group exists
        try:
            for server in self.servers:
                server.wait(STOP_TIMEOUT_S)
        finally:
            if running := [server for server in self.servers if server.poll() is None]:
                for group in [server.pid for server in running] + self.node_pids():
                    with suppress(ProcessLookupError):
                        os.killpg(group, signal.SIGKILL)
                for server in running:
                    server.wait()

    def node_pids(self) -> list[int]:
        """Return the running nodes. A killed node's PID may have been reused, so check its cwd."""
        pids = [int(lock.read_text()) for lock in self.directory.glob("db/*/lock")]
        return [
            pid
            for pid in pids
            if Path(f"/proc/{pid}").exists()
            and Path(f"/proc/{pid}/cwd").readlink() == self.directory
        ]

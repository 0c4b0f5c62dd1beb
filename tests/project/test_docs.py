"""Run the examples in the README and the manual, and check links and the generated reference.

The code blocks of a page run in order, in a temporary directory with a copy of `config/`. A `text`
block is the expected output of the block before it. Default ports are replaced with free ones.
Nothing is built or installed: `make test` is skipped, and `make start-cluster` runs only the last
command of its recipe.
"""

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import pytest

import dengine
from tests.support.cluster import ROOT, eventually, free_ports, request
from tests.support.requirements import PATH, not_installed, require

DOCS = ROOT / "docs"
README = ROOT / "README.md"
RUNNABLE = [
    README,
    *(
        DOCS / f"{name}.md"
        for name in (
            "frameworks",
            "http",
            "leases",
            "locks",
            "machines",
            "processes",
            "proxies",
            "pytest",
            "python",
            "quickstart",
            "ranges",
            "speed",
            "transactions",
            "tutorial",
            "watches",
            "backends",
            "values",
        )
    ),
]
PAGES = sorted([*ROOT.glob("*.md"), *ROOT.glob("*/README.md"), *DOCS.rglob("*.md")])
HTTP_PORTS, HEALTH_PORTS = (8081, 8082, 8083), (10001, 10002, 10003)
PORTS = (*HTTP_PORTS, *HEALTH_PORTS, 9081, 9082, 9083, 8080, 8090)
# Commands that keep running, and the ports on which they respond once they are up.
SERVERS = {
    "make start-cluster": HEALTH_PORTS,
    "make start-nginx": (8080,),
    "haproxy -f": (8090,),
    "dengine serve": (10001,),
}
FENCED = re.compile(r"^```(\w*)\n(.*?)\n```$", re.MULTILINE | re.DOTALL)
TIMEOUT_S = 60.0
STOP_TIMEOUT_S = 15.0


def name_of(page: Path) -> str:
    return str(page.relative_to(ROOT))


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

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.ports = dict(zip(PORTS, free_ports(len(PORTS)), strict=True))
        self.servers: list[subprocess.Popen[bytes]] = []
        shutil.copytree(ROOT / "config", directory / "config")
        for file in (directory / "config").iterdir():
            file.write_text(self.with_free_ports(file.read_text()))
        (directory / "bin").mkdir()
        for name, options in (("dengine", "-m dengine"), ("pytest", "-m pytest"), ("python", "")):
            script = directory / "bin" / name
            script.write_text(f'#!/bin/sh\nexec {sys.executable} {options} "$@"\n')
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
            timeout=TIMEOUT_S,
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
        elif code != "make test":
            assert block.language == "sh", block
            return self.run("sh", "-e", stdin=code)
        return ""

    def start(self, command: list[str], ports: tuple[int, ...]) -> None:
        """Start a server and wait until it responds."""
        if "start-cluster" in command:
            recipe = self.run("make", "--no-print-directory", "-C", str(ROOT), "-n", command[1])
            command = shlex.split(recipe.replace("\\\n", " ").splitlines()[-1])
            assert command[:2] == ["exec", ".venv/bin/python"]
            command[:2] = [sys.executable]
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
            path = "/ready" if port in HEALTH_PORTS else "/limits"
            eventually(
                f"{command} serves on {port}",
                lambda port=port, path=path: request(self.ports[port], "GET", path).status == 200,
                TIMEOUT_S,
            )

    def close(self) -> None:
        """Terminate the servers. Kill any that do not stop, along with their nodes."""
        for server in self.servers:
            os.killpg(server.pid, signal.SIGTERM)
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


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[Shell]:
    shell = Shell(tmp_path)
    try:
        yield shell
    finally:
        shell.close()


@pytest.mark.parametrize("page", RUNNABLE, ids=name_of)
@pytest.mark.long
def test_examples(page: Path, shell: Shell) -> None:
    assert blocks(page)
    for block in blocks(page):
        for proxy in ("nginx", "haproxy"):
            if proxy in block.code:
                require(not_installed(proxy))
        output = shell.execute(block)
        assert block.output in (None, output), block.code


def test_every_python_example_is_run() -> None:
    manual = [README, *DOCS.glob("*.md")]
    assert {page for page in manual if "```python" in page.read_text()} <= set(RUNNABLE)


@pytest.mark.long
def test_the_reference_is_current(tmp_path: Path) -> None:
    subprocess.run(
        [sys.executable, ROOT / "site" / "reference.py", tmp_path],
        check=True,
        timeout=2 * TIMEOUT_S,
    )
    generated = {page.name: page.read_text() for page in tmp_path.iterdir()}
    committed = {page.name: page.read_text() for page in (DOCS / "reference").iterdir()}
    assert generated == committed, "run `make docs`"


def test_the_reference_has_every_client_method() -> None:
    """site/reference.py must not hide a public method."""
    text = (DOCS / "reference" / "python.md").read_text()
    methods = {name for name in dir(dengine.Client) if not name.startswith("_")}
    for cls in ("Database", "AsyncDatabase"):
        assert methods <= set(re.findall(rf"^### {cls}\.(\w+)$", text, re.MULTILINE)), cls


@pytest.mark.parametrize("page", PAGES, ids=name_of)
def test_links_and_anchors_exist(page: Path) -> None:
    for link in re.findall(r"\]\((?!\w+://)([^)\s]+)\)", FENCED.sub("", page.read_text())):
        path, _, anchor = link.partition("#")
        target = page.parent / path if path else page
        assert target.exists(), link
        if anchor:
            headings = re.findall(r"^#+ (.+)$", FENCED.sub("", target.read_text()), re.MULTILINE)
            slugs = [re.sub(r"[^\w\- ]", "", each.lower()).replace(" ", "-") for each in headings]
            assert anchor in slugs, link


@pytest.mark.parametrize("name", ["architecture", "decisions", "formats"])
@pytest.mark.long
def test_names_in_the_internals_exist_in_the_code(name: str) -> None:
    """Catch files and functions that were renamed without updating the page."""
    text = (DOCS / "internals" / f"{name}.md").read_text()
    sources = [p for p in (ROOT / "dengine").rglob("*") if p.suffix in (".py", ".pyx", ".pxd")]
    words = set(re.findall(r"\w+", " ".join(p.read_text() for p in sources)))
    words |= {p.name for p in sources} | {p.stem for p in sources}
    mentioned = set(re.findall(r"`([A-Za-z_.]+)(?:\([^`]*\))?`", text))
    assert not {each for each in mentioned - words if each.rpartition(".")[2] not in words}
    for package, module in re.findall(r"`(\w+)/(\w+)(?:\.p\w+)?`", text):
        directory = ROOT / "dengine" / "_core" / package
        assert not directory.is_dir() or list(directory.glob(f"{module}.p*")), (package, module)

"""Configures, starts and stops one PostgreSQL server managed by Patroni.

Under root, the server runs as `postgres`, because PostgreSQL refuses to run as root. Killing a
member simulates a machine crash: it kills Patroni and all PostgreSQL processes.
"""

import contextlib
import json
import os
import shutil
import signal
import subprocess
from collections.abc import Iterable, Mapping
from pathlib import Path

from tests.etcd.clients import environment
from tests.support.cluster import eventually, free_ports, request

SCOPE = "pair"
USER = "postgres"  # Debian's packages create it
TTL_S, LOOP_S, RETRY_S = 20, 2, 9  # the shortest TTL that Patroni accepts
STOP_S = 30.0
TRUST = [
    "local all all trust",
    "host all all 127.0.0.1/32 trust",
    "host replication all 127.0.0.1/32 trust",
]


def binaries() -> Path:
    found = sorted(Path("/usr/lib/postgresql").glob("*/bin/postgres"))
    assert found, "PostgreSQL is not installed (apt install postgresql-15)"
    return found[-1].parent


def settings(name: str, postgres: int, rest: int, stores: Iterable[str], folder: Path) -> str:
    """Return Patroni's configuration as JSON, which is valid YAML."""
    return json.dumps(
        {
            "scope": SCOPE,
            "name": name,
            "restapi": {"listen": f"127.0.0.1:{rest}", "connect_address": f"127.0.0.1:{rest}"},
            "etcd3": {"hosts": list(stores)},
            "bootstrap": {
                "dcs": {
                    "ttl": TTL_S,
                    "loop_wait": LOOP_S,
                    "retry_timeout": RETRY_S,
                    "synchronous_mode": True,
                    "postgresql": {"use_pg_rewind": True, "parameters": {"wal_log_hints": "on"}},
                },
                "initdb": [{"encoding": "UTF8"}, {"locale": "C"}, "data-checksums"],
            },
            "postgresql": {
                "listen": f"127.0.0.1:{postgres}",
                "connect_address": f"127.0.0.1:{postgres}",
                "data_dir": str(folder / "data"),
                "bin_dir": str(binaries()),
                "pgpass": str(folder / "pgpass"),
                "pg_hba": TRUST,
                "authentication": {
                    kind: {"username": USER, "password": "loopback"}
                    for kind in ("superuser", "replication", "rewind")
                },
                "parameters": {"unix_socket_directories": str(folder), "shared_buffers": "16MB"},
            },
        },
        indent=1,
    )


class Member:
    def __init__(self, name: str, root: Path, stores: Iterable[str], python: Path) -> None:
        self.name, self.folder, self.programs = name, root / name, python.parent
        self.port, self.rest = free_ports(2)
        self.config, self.log = self.folder / "patroni.yml", self.folder / "log"
        self.process: subprocess.Popen[bytes] | None = None
        self.folder.mkdir(mode=0o700)
        self.config.write_text(settings(name, self.port, self.rest, stores, self.folder))
        if os.geteuid() == 0:
            for path in (self.folder, self.config):
                shutil.chown(path, USER, USER)

    def start(self) -> None:
        """Start Patroni. If the runner dies, Patroni gets SIGTERM and stops PostgreSQL."""
        identity = ["--reuid", USER, "--regid", USER, "--init-groups"] if os.geteuid() == 0 else []
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                [
                    "setpriv",
                    *identity,
                    "--pdeathsig",
                    "TERM",
                    self.programs / "patroni",
                    self.config,
                ],
                cwd=self.folder,
                stdout=log,
                stderr=log,
                stdin=subprocess.DEVNULL,
                env=environment.variables(HOME=str(self.folder)),
            )

    def kill(self) -> None:
        """Kill all processes of the member, Patroni first so that it restarts nothing."""
        assert self.process is not None
        self.process.kill()
        self.process.wait()
        self.process = None
        self._kill_postgres()

    def _kill_postgres(self) -> None:
        """Kill the postmaster recorded in the data directory and its children, if still running."""
        file = self.folder / "data" / "postmaster.pid"
        postmaster = int(file.read_text().split()[0]) if file.exists() else 0
        command = Path(f"/proc/{postmaster}/cmdline")
        if not command.exists() or str(self.folder).encode() not in command.read_bytes():
            return
        family = {postmaster, *(pid for pid, parent in running().items() if parent == postmaster)}
        for pid in sorted(family):  # the postmaster first, since it forks the others
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        eventually(f"{self.name} is dead", lambda: not family & running().keys(), STOP_S)

    def end(self) -> None:
        """Send SIGTERM, then SIGKILL after a timeout."""
        if self.process is None:
            return
        self.process.terminate()
        try:
            self.process.wait(STOP_S)
            self.process = None
        except subprocess.TimeoutExpired:
            self.kill()

    def query(self, sql: str) -> str:
        """Run one statement with psql. Return its output, or "" if it fails."""
        done = subprocess.run(
            [
                binaries() / "psql",
                "-h",
                "127.0.0.1",
                "-p",
                str(self.port),
                "-U",
                USER,
                "-d",
                "postgres",
                "-XAtqc",
                sql,
            ],
            capture_output=True,
            text=True,
            timeout=STOP_S,
        )
        return done.stdout.strip()

    def is_synchronous(self) -> bool:
        """Return whether the store lists this member as the synchronous replica."""
        return request(self.rest, "GET", "/sync", timeout=1.0).status == 200

    def control(self, *arguments: str) -> str:
        """Run patronictl and return its output."""
        done = subprocess.run(
            [self.programs / "patronictl", "-c", self.config, *arguments],
            capture_output=True,
            text=True,
            timeout=60.0,
            env=environment.variables(),
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout


def running() -> Mapping[int, int]:
    """Map the PID of each live process to its parent's PID."""
    found = {}
    for path in Path("/proc").glob("[0-9]*/stat"):
        try:
            state, parent = path.read_text().rpartition(")")[2].split()[:2]
        except (FileNotFoundError, ProcessLookupError):
            continue
        if state != "Z":
            found[int(path.parent.name)] = int(parent)
    return found

"""Runs a web server on the applications in examples/, and finds the processes behind it."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from tests.support.cluster import ROOT, eventually, free_ports, request
from tests.support.requirements import require

EXAMPLES = ROOT / "examples"
WAIT_S = 60.0  # a dozen Python processes may be starting on a busy machine
PAGE = "/visits/home"


def running(pid: int) -> bool:
    """Tell whether a process exists and is not a zombie."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] != "Z"
    except (FileNotFoundError, ProcessLookupError):
        return False


def node_pid(directory: Path) -> int:
    """Return the process that runs, or last ran, the node in a data directory."""
    return int(eventually("a PID in the lock file", (directory / "lock").read_text, WAIT_S))


def wait_for_node_exit(directory: Path) -> None:
    eventually("the node's process exits", lambda: not running(node_pid(directory)), WAIT_S)


@dataclass
class Server:
    process: "subprocess.Popen[bytes]"
    port: int
    output: Path

    @property
    def log(self) -> str:
        return self.output.read_text(errors="replace")

    def wait_for(self, text: str, times: int = 1) -> None:
        def logged() -> bool:
            assert self.process.poll() is None, "the server exited"
            return self.log.count(text) >= times

        eventually(f"{text!r} is logged {times} times", logged, WAIT_S)

    def wait_ready(self) -> None:
        def ready() -> bool:
            assert self.process.poll() is None, "the server exited"
            return request(self.port, "GET", PAGE).status == 200

        eventually("the application responds", ready, WAIT_S)

    def visit(self, times: int) -> list[int]:
        """Count visits from eight clients, and return the counts in order."""

        def visit(_: int) -> int:
            written = request(self.port, "POST", PAGE, timeout=WAIT_S)
            read = request(self.port, "GET", PAGE, timeout=WAIT_S)  # from any worker's cache
            assert (written.status, read.status) == (200, 200), (written, read)
            assert read.json >= written.json
            return int(written.json)

        with ThreadPoolExecutor(8) as clients:
            return sorted(clients.map(visit, range(times)))

    def stop(self, number: int = signal.SIGTERM) -> int:
        self.process.send_signal(number)
        return self.process.wait(WAIT_S)


@contextmanager
def serve(command: str, folder: Path, **variables: str) -> Iterator[Server]:
    """Run a program of this environment in `folder`, with a free port for PORT in its command."""
    (port,) = free_ports(1)
    program, *arguments = command.replace("PORT", str(port)).split()
    if program == "uwsgi" and not Path(sys.executable).with_name(program).exists():
        require("uwsgi is not installed in this environment (pip install uwsgi)")
    environment = {k: v for k, v in os.environ.items() if not k.startswith(("DENGINE", "STORE"))}
    environment |= {
        "PYTHONPATH": f"{folder}:{EXAMPLES}:{ROOT}",
        "PYTHONUNBUFFERED": "1",
        "HOME": str(folder),
        "XDG_RUNTIME_DIR": str(folder),
        **variables,
    }
    output = folder / f"{port}.log"
    with output.open("wb") as log:
        process = subprocess.Popen(
            [Path(sys.executable).with_name(program), *arguments],
            cwd=folder,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
        )
    server = Server(process, port, output)
    try:
        yield server
    except BaseException:
        print(f"---- {command}\n{server.log[-6000:]}", file=sys.stderr)
        raise
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)  # a node exits by itself without them
        process.wait()

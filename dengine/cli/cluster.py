"""`dengine cluster`: runs several nodes on this machine, each in its own process.

If a node fails during startup, all nodes are stopped. If one dies later, that is reported and the
others keep running. A paused terminal (Ctrl-S) does not block the nodes.
"""

import asyncio
import os
import shlex
import signal
import ssl
import sys
from contextlib import suppress
from pathlib import Path

import click

from dengine import config
from dengine._model.names import ADMIN_TOKEN_FILE
from dengine._node import ports
from dengine._security.tls import load_certificate
from dengine._system import systemd
from dengine._system.log_queue import LogQueue
from dengine._system.stdio import has_terminal, write
from dengine.errors import ConfigError

STOP_SECONDS = 12.0  # added to the request timeout; nodes still running after that are killed
POLL_SECONDS = 0.1  # interval between checks whether a node is up
LINE_BYTES = 1 << 16  # longer output lines are split
FLUSH_S = 1.0  # time allowed for flushing the remaining output at exit
READY = b"GET /primary HTTP/1.0\r\n\r\n"


@click.command()
@click.argument("files", nargs=-1, metavar="FILE...")
@click.option(
    "--config",
    "more",
    multiple=True,
    metavar="FILE",
    help="Configuration file of a node, as an alternative to FILE. May be repeated.",
)
@click.option("--log-level", metavar="LEVEL", help="Log level of all nodes.")
def cluster(files: tuple[str, ...], more: tuple[str, ...], log_level: str | None) -> None:
    """Run a local cluster in the foreground.

    Starts one node per configuration FILE and runs until SIGINT or SIGTERM. Output lines are
    prefixed with [Node1], [Node2] and so on. Exits with status 1 if a node fails to start.
    """
    files = (*files, *more)
    if not files:
        raise click.UsageError("Specify one FILE per node; `dengine init` creates them.")
    nodes = [Node(file, config.load(file)) for file in files]
    if len({n.name for n in nodes}) < len(nodes):
        raise ConfigError(
            f"--config = {', '.join(files)}: duplicate node_id; each node needs its own"
        )
    require_distinct(nodes)
    for node in nodes:
        ports.check(node.config)
    arguments = ["--log-level", log_level] if log_level else []
    status = asyncio.run(supervise(nodes, arguments))
    output.wait(FLUSH_S)
    click.get_current_context().exit(status)


def require_distinct(nodes: list["Node"]) -> None:
    """Raise ConfigError if two nodes share a port, as happens when a file is copied."""
    owners: dict[tuple[str, int], str] = {}
    for node in nodes:
        for port in (*ports.http_ports(node.config), ports.raft_port(node.config)):
            here = f"{port.key} in {node.file}"
            other = owners.setdefault((port.host, port.number), here)
            if other != here:
                raise ConfigError(
                    f"port {port.number} is both {other} and {here}; each node needs its own ports"
                )


def child_environment() -> dict[str, str]:
    """Return the nodes' environment, without the variables that would let them notify systemd."""
    return {name: value for name, value in os.environ.items() if name not in systemd.VARIABLES}


def show(line: str, lost: int) -> None:
    """Write one output line. Runs in the output queue's thread."""
    if lost:
        line = f"[cluster] {lost} lines dropped: the output was not read in time\n{line}"
    with suppress(OSError):  # the reader is gone; keep the nodes running
        write(1, f"{line}\n".encode())


output = LogQueue(show, "dengine-lines")


class Node:
    """A child process running `python -m dengine serve`."""

    process: asyncio.subprocess.Process | None = None

    def __init__(self, file: str, settings: config.Config) -> None:
        self.file = file
        self.config = settings
        self.name = f"Node{settings.cluster.node_id}"

    async def start(self, arguments: list[str]) -> None:
        """Start the node in its own session, so that Ctrl-C reaches it only once, through us."""
        self.process = await asyncio.create_subprocess_exec(
            sys.executable,
            "-m",
            "dengine",
            "serve",
            "--config-path",
            self.file,
            *arguments,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
            limit=LINE_BYTES,
            start_new_session=True,
            env={**child_environment(), "PYTHONUNBUFFERED": "1"},
        )

    async def relay(self) -> None:
        """Forward the node's output until EOF, then report its exit status."""
        assert self.process is not None
        assert self.process.stdout is not None
        lines = self.process.stdout
        while not lines.at_eof():
            try:
                line = await lines.readuntil()
            except asyncio.IncompleteReadError as end:
                line = end.partial
            except asyncio.LimitOverrunError as long:
                line = await lines.read(long.consumed)
            if line:
                self.print_line(line.decode(errors="replace").rstrip("\n"))
        status = await self.process.wait()
        how = f"status {status}" if status >= 0 else signal.Signals(-status).name
        again = f"; restart it with: dengine serve --config-path {self.file}" if status else ""
        self.print_line(f"exited: {how}{again}")

    async def wait_until_up(self) -> None:
        """Wait until the health port accepts connections."""
        while not await self.probe():  # noqa: ASYNC110 - another process
            await asyncio.sleep(POLL_SECONDS)

    async def probe(self, request: bytes = b"") -> bytes:
        """Return the health port's status line, or b"" on failure. No `request`: only connect."""
        try:
            reader, writer = await asyncio.open_connection(
                self.config.http.host, self.config.http.health_port, ssl=self.context()
            )
            try:
                writer.write(request)
                return await reader.readline() if request else b"up"
            finally:
                writer.close()
        except (OSError, asyncio.IncompleteReadError):
            return b""

    def context(self) -> ssl.SSLContext | None:
        """Return a TLS context for health checks. They send no secret, so it skips verification."""
        tls = self.config.tls
        if not tls.certificate:
            return None
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        if tls.client_certificates == "Required":
            certificate, key = (
                (tls.peer_certificate, tls.peer_key)
                if tls.peer_certificate
                else (tls.certificate, tls.key)
            )
            load_certificate(context, certificate, key)
        return context

    def url(self) -> str:
        """Return the URL of the node's HTTP port as seen from this machine."""
        http = self.config.http
        host = ports.WILDCARDS.get(http.host, http.host)
        scheme = "https" if self.config.tls.certificate else "http"
        return f"{scheme}://{f'[{host}]' if ':' in host else host}:{http.port}"

    def credential_options(self) -> str:
        """Return the command-line options that a local client needs to authenticate."""
        config = self.config
        token = str(Path(config.cluster.db_root_dir, ADMIN_TOKEN_FILE))
        ca = f" --ca {shlex.quote(config.tls.authority)}" if config.tls.certificate else ""
        token_file = f" --token-file {shlex.quote(token)}" if config.access.required else ""
        return ca + token_file

    def signal(self, number: int) -> None:
        if self.process and self.process.returncode is None:
            with suppress(ProcessLookupError):
                self.process.send_signal(number)

    def print_line(self, text: str) -> None:
        output.put(f"[{self.name}] {text}")


async def supervise(nodes: list[Node], arguments: list[str]) -> int:
    """Run the nodes. Return 0 if all stopped cleanly on request, otherwise 1."""
    loop = asyncio.get_running_loop()
    stop_requested = asyncio.Event()
    listen_to_signals(loop, stop_requested)
    stop = loop.create_task(stop_requested.wait())
    up = loop.create_task(_all_up(nodes))
    ends: list[asyncio.Task[None]] = []
    try:
        for node in nodes:
            await node.start(arguments)
            ends.append(loop.create_task(node.relay()))
        await asyncio.wait({stop, up, *ends}, return_when=asyncio.FIRST_COMPLETED)
        if up.done():  # otherwise we were stopped, or a node failed to start
            hint = loop.create_task(_print_hint(nodes))
            all_ended = loop.create_task(asyncio.wait(ends))
            await asyncio.wait({stop, all_ended}, return_when=asyncio.FIRST_COMPLETED)
            hint.cancel()
    finally:
        stop.cancel()
        up.cancel()
        for node in nodes:
            node.signal(signal.SIGTERM)
            grace = STOP_SECONDS + node.config.http.request_timeout_ms / 1000
            loop.call_later(grace, node.signal, signal.SIGKILL)
        await asyncio.gather(*ends)
    good = (0, -signal.SIGTERM)  # SIGTERM may arrive before the node has installed its handler
    clean = all(node.process and node.process.returncode in good for node in nodes)
    return 0 if stop_requested.is_set() and clean else 1


def listen_to_signals(loop: asyncio.AbstractEventLoop, stop_requested: asyncio.Event) -> None:
    """Stop the nodes on SIGINT and SIGTERM, and on SIGHUP if it means the terminal was closed."""

    def on_signal(number: signal.Signals, *, stops: bool = True) -> None:
        output.put(
            f"[cluster] {number.name}: "
            + ("stopping all nodes" if stops else "ignored; use SIGTERM to stop the nodes")
        )
        if stops:
            stop_requested.set()

    # The handlers are installed even if a script's `&` has made the process ignore SIGINT.
    for number in (signal.SIGINT, signal.SIGTERM):
        loop.add_signal_handler(number, on_signal, number)
    if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:  # respect nohup
        stops = has_terminal()
        loop.add_signal_handler(signal.SIGHUP, lambda: on_signal(signal.SIGHUP, stops=stops))


async def _all_up(nodes: list[Node]) -> None:
    await asyncio.gather(*(node.wait_until_up() for node in nodes))


async def _print_hint(nodes: list[Node]) -> None:
    """Wait for a leader, then print an example command."""
    while True:
        responses = [await node.probe(READY) for node in nodes]
        if any(b" 200 " in line for line in responses):
            break
        await asyncio.sleep(POLL_SECONDS)
    first, last = nodes[0].url(), nodes[-1].url()
    example = f"curl -X PUT {first}/kv/hello -d world && curl {last}/kv/hello"
    if credentials := nodes[0].credential_options():
        example = f"dengine put hello world --endpoint {first}{credentials}"
    output.put(f"[cluster] ready; try this in another terminal: {example}")

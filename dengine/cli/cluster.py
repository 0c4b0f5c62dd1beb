"""`dengine cluster`: several nodes on this machine, each a process of its own.

Decides when they start and stop, and whose line is whose. A node that fails at its start stops all;
a node that dies later is named, and the others go on: that is what a cluster is for. A terminal
that shows no more (Ctrl-S) holds up nobody.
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
from dengine._model.names import OWN_FILE
from dengine._node import ports
from dengine._system import systemd
from dengine._system.log_queue import LogQueue
from dengine._system.stdio import has_terminal, write
from dengine.errors import ConfigError

STOP_SECONDS = 12.0  # beyond the longest request; then what still runs is killed
POLL_SECONDS = 0.1  # between two looks whether a node is up
LINE_BYTES = 1 << 16  # of a node's line; what is longer is cut
LAST_S = 1.0  # for the last lines to be shown
READY = b"GET /primary HTTP/1.0\r\n\r\n"


@click.command()
@click.argument("files", nargs=-1, metavar="FILE...")
@click.option("--config", "more", multiple=True, metavar="FILE", help="The same as FILE.")
@click.option("--log-level", metavar="LEVEL", help="Of each node.")
def cluster(files: tuple[str, ...], more: tuple[str, ...], log_level: str | None) -> None:
    """Run several nodes on this machine, one for each FILE, until SIGINT or SIGTERM.

    Their lines are prefixed [Node1] and so on. Exit status 1 if one fails at its start.
    """
    files = (*files, *more)
    if not files:
        raise click.UsageError("Name a FILE for each node; `dengine init` writes them.")
    nodes = [Node(file, config.load(file)) for file in files]
    if len({n.name for n in nodes}) < len(nodes):
        raise ConfigError(f"--config = {', '.join(files)}: one node_id twice; give each its own")
    require_distinct(nodes)
    for node in nodes:
        ports.check(node.config)
    arguments = ["--log-level", log_level] if log_level else []
    status = asyncio.run(supervise(nodes, arguments))
    shown.wait(LAST_S)
    click.get_current_context().exit(status)


def require_distinct(nodes: list["Node"]) -> None:
    """A file was copied, and not all of it was changed."""
    owners: dict[tuple[str, int], str] = {}
    for node in nodes:
        for port in (*ports.http_ports(node.config), ports.raft_port(node.config)):
            here = f"{port.key} in {node.file}"
            other = owners.setdefault((port.host, port.number), here)
            if other != here:
                raise ConfigError(f"port {port.number} is both {other} and {here}: nothing was "
                                  "started; give each node its own")


def inherited() -> dict[str, str]:
    """The environment of the nodes: none of them speaks to systemd for this process."""
    return {name: value for name, value in os.environ.items() if name not in systemd.VARIABLES}


def show(line: str, lost: int) -> None:
    """In the thread of `shown`."""
    if lost:
        line = f"[cluster] {lost} lines are missing here: they were not read in time\n{line}"
    with suppress(OSError):  # nobody reads any more: the nodes go on
        write(1, f"{line}\n".encode())


shown = LogQueue(show, "dengine-lines")


class Node:
    """One child: `python -m dengine serve`."""

    process: asyncio.subprocess.Process | None = None

    def __init__(self, file: str, settings: config.Config) -> None:
        self.file = file
        self.config = settings
        self.name = f"Node{settings.cluster.node_id}"

    async def start(self, arguments: list[str]) -> None:
        """In a session of its own: a Ctrl-C of the terminal reaches it once, through us."""
        self.process = await asyncio.create_subprocess_exec(
            sys.executable, "-m", "dengine", "serve", "--config-path", self.file, *arguments,
            stdin=asyncio.subprocess.DEVNULL, stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT, limit=LINE_BYTES, start_new_session=True,
            env={**inherited(), "PYTHONUNBUFFERED": "1"})

    async def relay(self) -> None:
        """Its lines until it closes them, then how it ended."""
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
                self.say(line.decode(errors="replace").rstrip("\n"))
        status = await self.process.wait()
        how = f"status {status}" if status >= 0 else signal.Signals(-status).name
        again = f"; to start it: dengine serve --config-path {self.file}" if status else ""
        self.say(f"ended: {how}{again}")

    async def up(self) -> None:
        """Returns when its health port takes connections."""
        while not await self.asked():  # noqa: ASYNC110 - another process
            await asyncio.sleep(POLL_SECONDS)

    async def asked(self, request: bytes = b"") -> bytes:
        """The first line of the answer of its health port; without a request: is it there?"""
        try:
            reader, writer = await asyncio.open_connection(
                self.config.http.host, self.config.http.health_port, ssl=self.context())
            try:
                writer.write(request)
                return await reader.readline() if request else b"up"
            finally:
                writer.close()
        except (OSError, asyncio.IncompleteReadError):
            return b""

    def context(self) -> ssl.SSLContext | None:
        """For health checks of our own child. They carry no secret, so it is not verified."""
        tls = self.config.tls
        if not tls.certificate:
            return None
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        if tls.client_certificates == "Required":
            certificate, key = ((tls.peer_certificate, tls.peer_key) if tls.peer_certificate
                                else (tls.certificate, tls.key))
            context.load_cert_chain(certificate, key or None, password="")
        return context

    def url(self) -> str:
        """Of its HTTP port, as this machine reaches it."""
        http = self.config.http
        host = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(http.host, http.host)
        scheme = "https" if self.config.tls.certificate else "http"
        return f"{scheme}://{f'[{host}]' if ':' in host else host}:{http.port}"

    def login(self) -> str:
        """The options by which the commands of this machine are let in."""
        config = self.config
        token = str(Path(config.cluster.db_root_dir, OWN_FILE))
        return (f" --ca {shlex.quote(config.tls.authority)}" if config.tls.certificate else "") + (
            f" --token-file {shlex.quote(token)}" if config.access.required else "")

    def signal(self, number: int) -> None:
        if self.process and self.process.returncode is None:
            with suppress(ProcessLookupError):
                self.process.send_signal(number)

    def say(self, text: str) -> None:
        shown.put(f"[{self.name}] {text}")


async def supervise(nodes: list[Node], arguments: list[str]) -> int:
    """0 if asked to stop and all stopped well, else 1."""
    loop = asyncio.get_running_loop()
    asked = asyncio.Event()
    listen_to_signals(loop, asked)
    stop = loop.create_task(asked.wait())
    up = loop.create_task(_all_up(nodes))
    ends: list[asyncio.Task[None]] = []
    try:
        for node in nodes:
            await node.start(arguments)
            ends.append(loop.create_task(node.relay()))
        await asyncio.wait({stop, up, *ends}, return_when=asyncio.FIRST_COMPLETED)
        if up.done():  # until then one that ends has failed to start
            hint = loop.create_task(_what_next(nodes))
            all_ended = loop.create_task(asyncio.wait(ends))
            await asyncio.wait({stop, all_ended}, return_when=asyncio.FIRST_COMPLETED)
            hint.cancel()
    finally:
        stop.cancel()
        up.cancel()
        for node in nodes:
            node.signal(signal.SIGTERM)
            patience = STOP_SECONDS + node.config.http.request_timeout_ms / 1000
            loop.call_later(patience, node.signal, signal.SIGKILL)
        await asyncio.gather(*ends)
    good = (0, -signal.SIGTERM)  # SIGTERM: before it could handle it
    well = all(node.process and node.process.returncode in good for node in nodes)
    return 0 if asked.is_set() and well else 1


def listen_to_signals(loop: asyncio.AbstractEventLoop, asked: asyncio.Event) -> None:
    """They ask all nodes to stop; a SIGHUP only where it says that the terminal is gone."""
    def on_signal(number: signal.Signals, *, stops: bool = True) -> None:
        shown.put(f"[cluster] {number.name}: " + (
            "all nodes stop" if stops else "the nodes go on; SIGTERM stops them"))
        if stops:
            asked.set()

    for number in (signal.SIGINT, signal.SIGTERM):  # also after a script's &, which ignores SIGINT
        loop.add_signal_handler(number, on_signal, number)
    if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:  # as nohup leaves it
        stops = has_terminal()
        loop.add_signal_handler(signal.SIGHUP, lambda: on_signal(signal.SIGHUP, stops=stops))


async def _all_up(nodes: list[Node]) -> None:
    await asyncio.gather(*(node.up() for node in nodes))


async def _what_next(nodes: list[Node]) -> None:
    """As soon as there is a leader: what a person may try."""
    while True:
        answers = [await node.asked(READY) for node in nodes]
        if any(b" 200 " in line for line in answers):
            break
        await asyncio.sleep(POLL_SECONDS)
    first, last = nodes[0].url(), nodes[-1].url()
    example = f"curl -X PUT {first}/kv/hello -d world && curl {last}/kv/hello"
    if login := nodes[0].login():
        example = f"dengine put hello world --endpoint {first}{login}"
    shown.put(f"[cluster] ready; try this in another terminal: {example}")

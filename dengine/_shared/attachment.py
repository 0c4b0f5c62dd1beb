"""The state behind one shared Store or Engine: how it reaches its node, forks and closes.

A handle keeps its latest connection open, even if the request on it was interrupted or timed out.
The node drops the pins of a handle without connections, and a helper exits.
"""

from __future__ import annotations

import errno
import json
import os
import sys
import threading
import time
import weakref
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any, TypeVar

import dengine
from dengine import _later as later
from dengine._core.shared.channel import Channel
from dengine._core.shared.direct import NodeMemory
from dengine._core.shared.link import Disconnected, Link
from dengine._core.shared.pool import Pool, start_stream
from dengine._model.default_config import Section
from dengine._model.interrupts import ignoring, pass_time_limit
from dengine._model.remote_errors import unpack_error
from dengine._shared.handshake import PROTOCOL, NotListening, Welcome, greet, layout, may_be_busy
from dengine._shared.options import Options, check_agreement, options_of, required
from dengine._system.clock import monotonic
from dengine._system.directories import make_dirs_durably, printable, unshareable, unusable
from dengine._system.dirlock import LockTimeout, own_lock_error
from dengine._system.exit_hooks import after_exit_handlers, load_for_destructors
from dengine._system.fork_hooks import check_fork, register, registered
from dengine._system.limits import inherited_limits
from dengine._system.stdio import hold
from dengine._system.threads import start_thread
from dengine.errors import (
    ClosedError,
    ConfigError,
    Error,
    LockedError,
    RequestError,
    StorageError,
    UnavailableError,
)
from dengine.version import VERSION

if TYPE_CHECKING:
    import asyncio

    from dengine.config import Config

TIMEOUT_S = 60.0  # of a request without a configuration, as for an unshared store
CONNECT_S = 60.0  # for a node that another process is starting, or that is paused
LEAVE = b"\x92\xa5leave\x90"  # ("leave", ()) in MessagePack, which is slow to import
LEAVE_S = 5.0  # for the node to confirm that a handle has closed
EXIT_S = 60.0  # for a helper to sync its log and exit
# Between attempts to connect, a quarter of the wait so far. At a fixed rate, hundreds of processes
# would starve the helper that they are waiting for.
MIN_DELAY_S = 0.005
MAX_DELAY_S = 1.0
LOCKED_DELAY_S = 0.25  # between helpers while an unshared store has the directory open
MAX_DEATHS = 3  # of helpers in a row, before their cause is reported
NO_SOCKETS = errno.EPERM, errno.ENOSYS, errno.EAFNOSUPPORT, errno.EOPNOTSUPP  # in a sandbox
OLDEST_RELEASE = [0, 10]  # of a node that this one can attach to
T = TypeVar("T")


class HelperDied(StorageError):
    """The helper exited without a report."""


class ServerDown(Exception):
    """The directory is that of `dengine serve`, which is not running."""


class Attachment(Pool):
    """One handle's connections to the node of a directory. A pickled copy connects on first use.

    `options` start the node if none is running. Once attached, they are those of the running node,
    so that a restart changes nothing, whichever process performs it. `wanted` are the settings that
    the caller chose.
    """

    _pid: int

    def __init__(
        self,
        directory: str,
        options: Options,
        wanted: dict[str, object],
        lock_timeout: float,
        *pickled: str,  # ends with `closed`; in the pickles of 0.10, an unused value precedes it
    ) -> None:
        LockTimeout(lock_timeout)  # raises if the timeout is invalid
        self.directory = os.path.abspath(directory)
        self.options = options
        self.wanted = wanted
        self.lock_timeout = lock_timeout
        self.closed = pickled[-1] if pickled else ""  # for ClosedError; the handle sets it
        self.cluster = ""  # the ID of the store, once attached
        # Whether this handle first attached to `dengine serve`. Restarting a server is not up to
        # its clients.
        self.is_served = False
        # The node's `process` and its applied index at the time when this process was forked.
        self.inherited = b"", 0
        # The term of the node's process, if that node can get no peers and so keeps its term.
        self.term: int | None = None
        self.has_lost_writes = False
        self.was_open_at_exit = False
        # By machine, the hashes of its code in the node and in the first node; see machine_code.py.
        self.code: dict[str, dict[str, Any]] = {}
        self.first_code = self.code
        # By machine and class: the `code` that they were compared with, and the refused methods.
        self.checked: dict[tuple[str, Any], tuple[object, Mapping[str, str]]] = {}
        self.on_link: Callable[[Attachment, Link], None] | None = None  # for each new connection
        self.reload_error = ""
        self.found: os.stat_result | None = None  # the directory, when this handle first saw it
        # Check for a read-only mount, because the kernel would allow a connection to the socket
        # through it, and with that writes.
        with suppress(OSError):
            self.read_only = bool(os.statvfs(directory).f_flag & os.ST_RDONLY)
        self._begin()
        register(self)

    def _begin(self) -> None:
        self.handle = os.urandom(16)
        self.process = b""  # the node's process that `node` belongs to
        self.has_connected = False
        # Not a WeakSet, whose callback is Python code and would swallow Ctrl-C.
        self._links: set[weakref.ref[Link]] = set()
        self.channels: dict[asyncio.AbstractEventLoop, Channel] = {}
        self.latest = None

    def __reduce__(self) -> tuple[object, ...]:
        return (
            Attachment,
            (self.directory, self.options, self.wanted, self.lock_timeout, None, self.closed),
            (self.usable, self.cluster, self.is_served, self.has_lost_writes),
        )

    def __setstate__(self, state: tuple[bool, str, bool, bool]) -> None:
        self.usable, self.cluster, self.is_served, self.has_lost_writes = state

    @property
    def links(self) -> list[Link]:
        return [link for each in self._links.copy() if (link := each()) is not None]

    @property
    def has_history(self) -> bool:
        """Whether the node can rebuild a pin of a recent revision."""
        return bool(self.options.settings["watch"]["history_bytes"] >= 1 << 20)

    def reopen(self) -> bool:
        """Become usable again for a destructor, if it was the exit that closed this handle."""
        if self.was_open_at_exit and sys.is_finalizing():
            self.usable = True
        return self.usable

    def closed_error(self) -> ClosedError:
        return ClosedError(self.closed)

    def read_only_error(self) -> RequestError:
        return RequestError(
            f"{printable(self.directory)} is on a read-only file system: nothing "
            "was changed; mount it writable"
        )

    # --------------------------------------------------------------------------------- connecting
    def open(self) -> None:
        """Attach to the node, starting it if necessary. The caller sets `usable` first.

        If `dengine serve` has to start it, the first call attaches, so that a worker can boot.
        """
        try:
            self.idle.append(self.connect(CONNECT_S, opening=True))
        except ServerDown:
            self.options = self.options._replace(from_directory=False)  # for a server's timeout
        except BaseException:
            self.usable = False
            raise

    def connect(self, timeout: float, opening: bool = False) -> Link:
        """Return a new connection. When `opening`, our own helper may take any time to start."""
        if self.has_lost_writes:
            raise self._lost_writes_error()
        wait = NodeWait(self, timeout, opening)
        hold()
        while True:
            # Release a dead node's memory before its successor loads the same data again.
            self.node.unmap_if_dead()
            try:
                self.check_directory()
                if welcome := greet(self.directory, self.handle, wait.check):
                    return self._accept(welcome)
            except NotListening:
                if (
                    opening
                    and self.options.from_directory
                    and dengine._node.served.awaits_server(self.directory)
                ):
                    self.is_served = True
                    raise ServerDown from None
                try:
                    if not opening and self.options.settings["machines"]:
                        self.options = self.options.with_saved_paths(self.directory)
                    if self._start(wait.elapsed_s(), self.check if opening else wait.check):
                        wait.extend_if_opening()
                        continue
                except HelperDied as error:
                    wait.on_death(error)
                except LockedError as error:
                    wait.on_locked(error)
            except OSError as error:
                pass_time_limit(error)
                raise cannot_attach(self.directory, error) from None
            wait.check()
            wait.pause()

    def check_directory(self) -> None:
        """Resolve the path at first. Later, raise StorageError if it leads to another directory."""
        if not self.cluster:
            make_dirs_durably(self.directory)
            self.directory = os.path.realpath(self.directory)
        try:
            found = os.stat(self.directory)
        except (FileNotFoundError, NotADirectoryError):
            raise self._replaced_error() from None
        if self.found is None or not self.cluster:
            self.found = found
        # A server may be restarted on a copy of its directory. `_adopt` still checks the ID.
        elif not self.is_served and not os.path.samestat(found, self.found):
            raise self._replaced_error()

    def _is_replaced(self) -> bool:
        """Return whether the directory now holds another store or none. Inodes are reused."""
        meta = dengine._node.datadir.read_meta(self.directory)
        return (
            f"{meta['cluster']:016x}" != self.cluster
            if meta
            else not dengine._node.datadir.has_node(self.directory)
        )

    def _start(self, waited_s: float, check: Callable[[], object]) -> bool:
        """Start a helper, unless that is another process's job. Return whether one was started."""
        if self.cluster and self._is_replaced():
            raise self._replaced_error()
        if self.is_served:
            return False
        if locked := own_lock_error(self.directory):
            raise locked
        try:
            helper = dengine._shared.launch.launch(self.directory, waited_s)
        except OSError as cause:
            pass_time_limit(cause)
            raise cannot_attach(self.directory, cause) from None
        with helper:
            if not helper.claimed:
                return False
            output = helper.run(json.dumps(self.options).encode(), check)
        text, reported, error = output.partition(dengine._shared.launch.REPORT)
        if not reported:
            why = text.decode(errors="replace").strip().rpartition("\n")[2] or "it was killed"
            raise HelperDied(
                f"the process that runs {printable(self.directory)} could not start: {why}; "
                f"see node.log in that directory{inherited_limits()}"
            )
        if error:
            raise unpack_error(error)
        return True

    def _accept(self, welcome: Welcome) -> Link:
        try:
            if welcome.process != self.process:
                self._adopt(welcome)
        except BaseException:
            os.close(welcome.fd)
            raise
        finally:
            welcome.close_files()
        # The link owns the descriptor from here on, and closes it even if Ctrl-C discards it.
        link = Link(welcome.fd, self.node)
        self._links.add(weakref.ref(link, self._links.discard))
        self.has_connected = True
        if not self.usable:  # closed meanwhile
            self._replace_node(NodeMemory())
            raise self.closed_error()
        if self.on_link is not None:
            self.on_link(self, link)
        return link

    def _adopt(self, welcome: Welcome) -> None:
        """Check a node's process that this handle has not met, and map its memory."""
        node = json.loads(welcome.description)
        release = [*map(int, node["version"].split(".")[:2])]
        if welcome.protocol != PROTOCOL or release < OLDEST_RELEASE:
            raise ConfigError(
                f"{printable(self.directory)} is open with dengine "
                f"{node['version']}, which cannot share it with {VERSION}; close it "
                "in all processes, and open it with one version"
            )
        if self.cluster not in ("", node["cluster"]):
            raise self._replaced_error()
        terms = node["terms"]
        self._check_recovery(welcome.process, terms)
        options = Options(*node["options"])._replace(user=welcome.user)
        check_agreement(self.directory, self.wanted, options)
        table, *store = welcome.files
        memory = NodeMemory(table, node["layout"] == layout())
        if store:
            memory.map(*store)
        if not self.cluster:
            self.cluster = node["cluster"]
            self.is_served = node["served"]
        if self.is_served == node["served"]:
            self.options = options
        self.term = terms[-1][0] if terms and options.from_directory else None
        # Another thread may already have switched to this process's memory.
        if welcome.process != self.process:
            self._replace_node(memory, welcome.process)
        self.code = node.get("code", {})
        self.first_code = self.first_code or self.code

    def _check_recovery(self, process: bytes, terms: list[tuple[int, int]]) -> None:
        """Refuse a node if a successor of our helper found less in the log than that had applied.

        Each process begins a term at the end of the log. `terms` has their first indexes, as far
        back as the log goes.
        """
        previous, memory = self.process, self.node
        previous, applied = (previous, memory.applied) if previous else self.inherited
        if not terms or previous in (b"", process) or self.is_served:
            return
        earliest = terms[-1][0] if self.term is None else self.term + 1
        if any(term >= earliest and first <= applied for term, first in terms):
            # The flag is never cleared. The log will grow again, and then hide the loss.
            self.has_lost_writes = True
            raise self._lost_writes_error()

    def _lost_writes_error(self) -> StorageError:
        return StorageError(
            f"{printable(self.directory)} has lost acknowledged writes while it was open, because "
            "files were deleted or damaged (see node.log there); restore a backup, or open it "
            "again to continue without them"
        )

    def _replace_node(self, memory: NodeMemory, process: bytes = b"") -> None:
        old = self.node
        self.node = memory
        self.process = process
        # Unmap explicitly, since old connections may keep this object alive.
        old.unmap()

    def _replaced_error(self) -> StorageError:
        return StorageError(
            f"{printable(self.directory)} was moved, removed or replaced while it "
            "was open; open it again to use what is there now"
        )

    def timeout_error(self, timeout: float) -> UnavailableError:
        why = (
            "it belongs to `dengine serve`; check that it is running"
            if self.is_served
            else "it may be paused, still starting or at its open file limit, which it inherited "
            "from the process that started it; see node.log in that directory"
        )
        return UnavailableError(
            f"the process that runs {printable(self.directory)} did not "
            f"respond within {timeout:.1f} s: {why}"
        )

    # -------------------------------------------------------------------------------- event loops
    def channel(self, loop: asyncio.AbstractEventLoop) -> Channel:
        if (found := self.channels.get(loop)) is None:
            for other, channel in self.channels.copy().items():
                if other.is_closed():
                    # The timer would keep the channel's connection open until a garbage collection.
                    channel.cancel_timer()
                    self.channels.pop(other, None)
            found = self.channels[loop] = Channel(self, loop)
        return found

    def flush_notices(self) -> None:
        self._in_loops(Channel.flush)

    async def finish_calls(self) -> None:
        """Wait for the requests that running event loops have started. Each has a deadline."""
        for loop, channel in self.channels.copy().items():
            for id in list(channel.pending):
                while id in channel.pending and loop.is_running():
                    await later.asyncio.sleep(0.001)

    def _in_loops(self, method: Callable[[Channel], object]) -> None:
        for loop, channel in self.channels.copy().items():
            with suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(method, channel)

    def connect_in_thread(
        self,
        loop: asyncio.AbstractEventLoop,
        done: Callable[[Link | None, Exception | None], object],
    ) -> None:
        in_thread(loop, lambda: self.connect(CONNECT_S), done)

    # ------------------------------------------------------------------------------ fork and close
    def _after_fork(self) -> None:
        """Drop the parent's connections, sessions and mapping."""
        for link in self.links:
            link.close()
        self.idle = []
        self.sessions = []
        self.notices = []
        if self.process:
            self.inherited = self.process, self.node.applied
        self._begin()
        self._replace_node(NodeMemory())

    def close(self, wait: bool = True) -> None:
        """Close the handle. With `wait`, stop a helper that has no other, and wait for its exit."""
        check_fork(self)
        was_open, self.usable = self.usable, False
        self._replace_node(NodeMemory())
        for link in self.links:
            link.shutdown()
        self.idle.clear()
        self.latest = None
        self._in_loops(Channel.close)
        self.channels.clear()
        if was_open and wait and self.has_connected:
            with ignoring(OSError, Error):
                self.check_directory()
                leave(self.directory, self.handle)


class NodeWait:
    """How long one call of `Attachment.connect` waits for a node, and when it gives up."""

    def __init__(self, attachment: Attachment, timeout: float, opening: bool) -> None:
        self.attachment = attachment
        self.timeout = timeout
        self.opening = opening
        self.began = monotonic()
        self.deaths = 0  # how many of the helpers that it started have died
        self.was_locked = False
        self.lock_wait = LockTimeout(attachment.lock_timeout)

    def elapsed_s(self) -> float:
        return monotonic() - self.began

    def check(self) -> None:
        """Raise an error if the handle is unusable, or the time is up."""
        self.attachment.check()
        if monotonic() > self.began + self.timeout:
            raise self.attachment.timeout_error(self.timeout)

    def extend_if_opening(self) -> None:
        """When a store is opened, the time for its own helper or for the lock does not count."""
        if self.opening:
            self.began = monotonic()

    def on_death(self, error: HelperDied) -> None:
        self.deaths += 1
        if self.deaths == MAX_DEATHS:
            raise StorageError(str(error)) from None

    def on_locked(self, error: LockedError) -> None:
        """Wait for an unshared store to close the directory, and raise after `lock_timeout`."""
        if not error.here and may_be_busy(self.attachment.directory):
            return
        # The first refusal does not count, as the holder may be a helper that is just starting.
        if self.was_locked or error.here:
            self.lock_wait.next_delay(error)
            time.sleep(LOCKED_DELAY_S)
        self.was_locked = True
        self.extend_if_opening()

    def pause(self) -> None:
        waited = self.elapsed_s()
        time.sleep(max(MIN_DELAY_S, min(waited / 4, MAX_DELAY_S, self.timeout - waited)))


def attachment_for(
    config: Config,
    from_directory: bool,
    chosen: tuple[str, ...],
    machines: Mapping[str, object] | None = None,
    health: tuple[str, int] | None = None,
    lock_timeout: float | None = None,
) -> Attachment:
    """`chosen` names settings that the node must have even if they are defaults."""
    if health is not None:
        dengine._node.ports.engine_port(config, *health)  # raises if the address is invalid
    options = options_of(config, from_directory, machines, None if health is None else [*health])
    seconds = config.cluster.lock_timeout_ms / 1000 if lock_timeout is None else lock_timeout
    wanted = {} if isinstance(config, Section) else required(options, chosen)
    return Attachment(config.cluster.db_root_dir, options, wanted, seconds)


def cannot_attach(directory: str, error: OSError) -> StorageError:
    if error.filename is None and error.errno in NO_SOCKETS:
        return unshareable(directory, f"this process may not use Unix sockets ({error.strerror})")
    return unusable(directory, error)


def leave(directory: str, handle: bytes) -> None:
    """Tell the node that a handle is closed. Wait for a helper to exit if it has no other."""
    end = monotonic() + LEAVE_S

    def check() -> None:
        if monotonic() > end:
            raise UnavailableError("the node did not respond")

    with ignoring(NotListening, OSError, Disconnected, Error):
        if welcome := greet(directory, handle, check):
            welcome.close_files()
            link = Link(welcome.fd, NodeMemory())
            start_stream(link, LEAVE, LEAVE_S)
            if link.receive(LEAVE_S):
                link.receive(EXIT_S)  # raises Disconnected when the process has exited


def in_thread(
    loop: asyncio.AbstractEventLoop,
    work: Callable[[], T],
    done: Callable[[T | None, Exception | None], object],
) -> None:
    """Run `work` in a new thread, then `done(result, error)` in the loop.

    The loop's executor is not used, since the application may have filled it.
    """

    def run() -> None:
        outcome: tuple[T | None, Exception | None]
        try:
            outcome = work(), None
        except Exception as error:
            outcome = None, error
        with suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(done, *outcome)

    start_thread(threading.Thread(target=run, name="dengine-attach", daemon=True))


def _at_exit() -> None:
    attachments = [each for each in registered(Attachment) if each.usable]
    for attachment in attachments:
        attachment.was_open_at_exit = True
        attachment.close()
    if attachments:
        load_for_destructors("dengine._embedded", "dengine._shared", "dengine.store")


after_exit_handlers(_at_exit)

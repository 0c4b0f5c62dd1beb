"""Keeps a process from being served by older state machines than those that it has imported.

Other code in the node is older if it ran when the handle first attached, and this process has
imported what is on disk. A handle that was opened with the machines then restarts the helper. Any
later node has newer code, and serves the calls for which it has the method's version.
"""

from __future__ import annotations

import ast
import importlib
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from typing import TYPE_CHECKING

from msgspec import msgpack

import dengine
from dengine._core.shared.link import Disconnected
from dengine._core.shared.pool import start_stream
from dengine._machines import sources
from dengine._machines.base import Machine
from dengine._machines.method import methods_of
from dengine._model.interrupts import ignoring, pass_interrupt
from dengine._shared.launch import reserve
from dengine._shared.options import Options, log
from dengine._system.directories import printable
from dengine.errors import ConfigError, UnavailableError

if TYPE_CHECKING:
    from dengine._shared.attachment import Attachment

WAIT_S = 60.0  # for a helper to send its state, or to stop
MODULES = ""
Code = dict[str, str]  # the hash of the MODULES, and that of each METHOD/VERSION


def code_of(kind: type[Machine]) -> Code:
    return {
        f"{name}/{each.version}": each.source_hash
        for name, method in methods_of(kind).items()
        for each in (method, *method.older.values())
    } | {MODULES: hash_of(modules_of(kind, sources.modules.__getitem__))}


def modules_of(kind: type, read: Callable[[type], bytes]) -> list[bytes]:
    return [read(each) for each in kind.__mro__ if each in sources.modules]


def hash_of(modules: list[bytes]) -> str:
    with suppress(SyntaxError, ValueError, RecursionError):
        return sources.syntax_hash([*map(ast.parse, modules)]) if all(modules) else ""
    return ""


def differing(own: Code, running: Code) -> list[str]:
    """Return the keys that the node lacks, or has with another hash. An unknown one matches."""
    return [key for key, hash in own.items() if hash and running.get(key) not in (hash, "")]


def is_on_disk(kind: type) -> bool:
    return modules_of(kind, sources.read_module) == modules_of(kind, sources.modules.__getitem__)


def imported(path: str) -> type[Machine] | None:
    """Return the class for "module:Class", or None if only the node's process can import it."""
    module, _, name = path.partition(":")
    with suppress(ImportError, AttributeError):
        kind: type[Machine] = getattr(importlib.import_module(module), name)
        return kind
    return None


# ------------------------------------------------------------------------------------ restarting
def reload(attachment: Attachment, own: Options) -> None:
    """Restart the helper if it runs older code, and this process's code can take its place."""
    kinds: dict[str, type[Machine]] = {}
    with ignoring(Exception):  # `machine` reports a module that cannot be imported
        for name, path in attachment.options.settings["machines"].items():
            if name in attachment.code and (kind := imported(path)) is not None:
                kinds[name] = kind
    if not all(map(is_on_disk, kinds.values())) or not any(
        differing(code_of(kind), attachment.code[name]) for name, kind in kinds.items()
    ):
        return
    process = attachment.process
    link = attachment.connect(WAIT_S)
    with suppress(Disconnected):  # another process has restarted it
        try:
            start_stream(link, msgpack.encode(("machine_state", ())), WAIT_S)
            check_start(kinds, *link.receive(WAIT_S))
        except Disconnected:
            raise
        except Exception as error:  # the application's code may raise anything
            pass_interrupt(error)
            attachment.reload_error = f"the new code could not take over: {error}"
            log.error("%s keeps its old state machines; %s", printable(attachment.directory), error)
            return
        if attachment.process == process:
            link.receive(0)
            with reserve(attachment.directory):
                with suppress(Disconnected):
                    link.receive(WAIT_S)
                attachment.options = attachment.options._replace(path=own.path, cwd=own.cwd)
                attachment.idle.append(attachment.connect(WAIT_S, opening=True))
    attachment.idle.append(attachment.connect(WAIT_S))
    if attachment.process != process:
        attachment.first_code = attachment.code


def check_start(kinds: dict[str, type[Machine]], state: bytes, node: int, peers: list[int]) -> None:
    """Raise the error with which a helper that has these machines would refuse to start."""
    machines = dengine._machines.state.MachineSet({name: kind() for name, kind in kinds.items()})
    machines.node, machines.peers = node, lambda: peers
    machines.load(state)
    if peers:  # a member of a cluster saves no state when it stops, so it replays its log
        machines.check_against_peers()
        logged = machines.versions.known.get(node, {})
        for key in logged.keys() - machines.versions.hashes:
            if key.rpartition("/")[2].isdecimal():
                raise ConfigError(f"it lacks the command {key}")


# --------------------------------------------------------------------------------------- calling
def refusals(attachment: Attachment, name: str, kind: type[Machine]) -> dict[str, str]:
    """Return the reason for each method that the node must not run for this process."""
    if (running := attachment.code.get(name)) is None:  # the node itself rejects the call
        return {}
    keys = {each: f"{each}/{method.version}" for each, method in methods_of(kind).items()}
    different = differing(code_of(kind), running)
    is_older = running == attachment.first_code.get(name) and (
        is_on_disk(kind) or hash_of(modules_of(kind, sources.read_module)) != running[MODULES]
    )
    if different and is_older:
        edited = [each for each, key in keys.items() if key in different]
        if edited or attachment.reload_error:
            return dict.fromkeys(keys, f"other code for {'.'.join([name, *edited[:1]])}")
        warn_of_other_code(attachment.directory, name, running[MODULES])
    return {each: f"no {name}.{key}" for each, key in keys.items() if key not in running}


def require_code(attachment: Attachment, name: str, kind: type[Machine], method: str) -> None:
    """Look at the node again, which may have been restarted. Raise ConfigError if it is old."""
    with suppress(UnavailableError):
        attachment.connect(1.0).shutdown()
    if what := refusals(attachment, name, kind).get(method):
        remedy = "restart `dengine serve` with the same code as this process"
        if not attachment.is_served:
            remedy = attachment.reload_error or (
                "open the store with machines= to load this code, or close it in all processes"
            )
        raise ConfigError(
            f"the node of {printable(attachment.directory)} has {what}, unlike this process: "
            f"nothing was changed; {remedy}"
        )


@cache
def warn_of_other_code(directory: str, name: str, _running: str) -> None:
    log.warning(
        "the node of %s has another module for the state machine %s than this process has imported;"
        " to load new code, close the store in all processes, or restart `dengine serve`",
        printable(directory),
        name,
    )

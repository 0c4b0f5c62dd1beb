"""Keeps a process from being served by older state machines than those that it has imported.

A handle that is opened with the machines restarts a helper that has other code, if this process has
imported what is on disk. That may be an old release, so other processes accept a later node only if
its files have replaced theirs, or are newer. It serves the calls for which it has the version.
"""

from __future__ import annotations

import ast
import importlib
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from typing import TYPE_CHECKING, Any

from msgspec import msgpack

import dengine
from dengine._core.shared.link import Disconnected, Link
from dengine._core.shared.pool import start_stream
from dengine._machines import sources
from dengine._machines.base import Machine
from dengine._machines.edits import Source, source_of
from dengine._machines.method import methods_of
from dengine._model.interrupts import ignoring, pass_interrupt
from dengine._shared.launch import reserve
from dengine._shared.options import Options, log
from dengine._system.directories import printable
from dengine.errors import ConfigError, UnavailableError

if TYPE_CHECKING:
    from dengine._shared.attachment import Attachment

WAIT_S = 60.0  # for a helper to send its state, or to stop
REPLY_S = 5.0  # for a node that has just accepted a connection
MODULES = ""
TIMES = "@times"
USES = "@uses"
# The hashes of the MODULES and of each METHOD/VERSION, in the form that 0.10 has on this Python.
# Since 0.11 also the modules' TIMES, and what each METHOD/VERSION@uses.
Code = dict[str, Any]
FORM = sources.Form.LAZY if "is_lazy" in ast.Import._fields else sources.Form.PARSED


def code_of(kind: type[Machine]) -> Code:
    code: Code = {MODULES: imported_hashes(kind)[FORM], TIMES: times_of(kind)}
    for key, source in sources_of(kind).items():
        code[key] = source.original or source.own[FORM]
        code[key + USES] = source.announced_uses()
    return code


def sources_of(kind: type[Machine], with_uses: bool = True) -> dict[str, Source]:
    return {
        f"{name}/{each.version}": source_of(kind, each, with_uses)
        for name, method in methods_of(kind).items()
        for each in (method, *method.older.values())
    }


def times_of(kind: type) -> list[int]:
    found = [sources.times[each] for each in kind.__mro__ if each in sources.times]
    return [*map(max, zip(*found, strict=True))]


def modules_of(kind: type, read: Callable[[type], bytes]) -> list[bytes]:
    return [read(each) for each in kind.__mro__ if each in sources.modules]


def imported_hashes(kind: type) -> tuple[str, ...]:
    return hash_of(modules_of(kind, sources.modules.__getitem__))


def hash_of(modules: list[bytes]) -> tuple[str, ...]:
    with suppress(*sources.UNPARSABLE):
        if all(modules):
            return sources.hashes_of([*map(ast.parse, modules)])
    return sources.hashes_of(None)


def differing(kind: type[Machine], running: Code) -> list[str]:
    """Return the keys that the node lacks, or has with other code. Unknown code matches any."""
    own = imported_hashes(kind)
    has_other_modules = bool(own[0]) and running[MODULES] not in ("", *own)
    found = [
        key
        for key, source in sources_of(kind, with_uses=has_other_modules).items()
        if (key not in running and source.own[0])
        or source.edit([*filter(None, [running.get(key)])], [running.get(key + USES, ())])
    ]
    return [*found, MODULES] if has_other_modules else found


def is_newer(running: Code, first: Code, kind: type) -> bool:
    """Return whether the node has a later release than this process, whose code differs."""
    if running[MODULES] in hash_of(modules_of(kind, sources.read_module)) and not is_on_disk(kind):
        return True
    if running[MODULES] == first.get(MODULES):
        return False
    # Neither time suffices alone. A container image may give all releases the same time of
    # modification, and an old release may be installed after a newer one.
    (modified, installed), own = running.get(TIMES, (0, 0)), times_of(kind)
    return bool(modified >= own[0] and installed > own[1])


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
        differing(kind, attachment.code[name]) for name, kind in kinds.items()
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
    if peers:  # a member of a cluster also has to run what the others submit meanwhile
        machines.check_against_peers()
        logged = machines.versions.known.get(node, {})
        for key in logged.keys() - machines.versions.code.keys():
            if key.rpartition("/")[2].isdecimal():
                raise ConfigError(f"it lacks the command {key}")


# --------------------------------------------------------------------------------------- calling
def refusals(attachment: Attachment, name: str, kind: type[Machine]) -> dict[str, str]:
    """Return the reason for each method that the node must not run for this process."""
    if (running := attachment.code.get(name)) is None:  # the node itself rejects the call
        return {}
    keys = {each: f"{each}/{method.version}" for each, method in methods_of(kind).items()}
    different = differing(kind, running)
    if different and not is_newer(running, attachment.first_code.get(name, {}), kind):
        edited = [each for each, key in keys.items() if key in different]
        if edited or attachment.reload_error:
            return dict.fromkeys(keys, f"other code for {'.'.join([name, *edited[:1]])}")
        warn_of_other_code(attachment.directory, name, running[MODULES])
    return {each: f"no {name}.{key}" for each, key in keys.items() if key not in running}


def send_refusals(attachment: Attachment, link: Link) -> None:
    """Tell the node what it must not run on a new connection.

    A call that was checked against its predecessor is sent there without another check.
    """
    for (name, kind), (code, refused) in attachment.checked.copy().items():
        if code is not (current := attachment.code):
            refused = refusals(attachment, name, kind)
            attachment.checked[name, kind] = current, refused
        # A node of version 0.10 does not have this call, and reports no TIMES either.
        if refused and TIMES in current.get(name, ()):
            reasons = {each: refusal(attachment, what) for each, what in refused.items()}
            # Whoever uses the link next will notice the disconnection.
            with suppress(Disconnected):
                start_stream(link, msgpack.encode(("refuse_methods", (name, reasons))), REPLY_S)
                if not link.receive(REPLY_S):
                    link.shutdown()


def require_code(attachment: Attachment, name: str, kind: type[Machine], method: str) -> None:
    """Look at the node again, which may have been restarted. Raise ConfigError if it is old."""
    with suppress(UnavailableError):
        attachment.connect(1.0).shutdown()
    if what := refusals(attachment, name, kind).get(method):
        raise ConfigError(refusal(attachment, what, effect=": nothing was changed"))


def refusal(attachment: Attachment, what: str, effect: str = "") -> str:
    remedy = "restart `dengine serve` with the same code as this process"
    if not attachment.is_served:
        remedy = attachment.reload_error or (
            "open the store with machines= to load this code, or close it in all processes"
        )
    directory = printable(attachment.directory)
    return f"the node of {directory} has {what}, unlike this process{effect}; {remedy}"


@cache
def warn_of_other_code(directory: str, name: str, _running: str) -> None:
    log.warning(
        "the node of %s has another module for the state machine %s than this process has imported;"
        " to load new code, close the store in all processes, or restart `dengine serve`",
        printable(directory),
        name,
    )

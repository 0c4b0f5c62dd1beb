"""The options of a shared node, and what happens when the processes that share it disagree."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

import dengine
from dengine import _later as later
from dengine._model.default_config import Section, default_table
from dengine._model.interrupts import ignoring
from dengine._model.names import HELPER_FILE
from dengine._system.directories import printable
from dengine._system.files import Files
from dengine._system.unpatched import open
from dengine.errors import ConfigError

log = later.Logger("dengine.shared")

# A process is not attached to a node that differs in one of these. Other differences are logged.
ESSENTIAL = (
    *("cluster.node_id", "cluster.name", "access.required", "access.audit_", "tls.", "machines"),
    *("cluster.count_downtime", "raft.read_consistency.default_policy"),  # these change results
    *("limits.key_bytes", "limits.value_bytes"),
)
IGNORED = ("cluster.db_root_dir", "cluster.lock_timeout_ms")
TO_CHANGE = "the options take effect once all processes have closed the store"
# Each of these is sent only if it differs from its default. Processes of 0.10 reject options with a
# setting that they lack. They also leave these two out, and fail to compare an empty list.
NEWER: tuple[str, ...] = ("access.audit_prefixes", "access.audit_values")


class Options(NamedTuple):
    """Everything that is needed to start the node's process. Plain data, for JSON and pickle."""

    settings: dict[str, Any]  # a Config
    from_directory: bool  # it was opened by its directory, as a single node
    health: list[Any] | None  # the host and number of the health port
    path: list[str]  # the sys.path for importing its state machines
    cwd: str  # for relative paths in the settings
    user: list[int] | None = None  # uid and gid of the node that the options were taken from

    def values(self) -> dict[str, object]:
        """Return the settings by their dotted names, and the health port."""
        return dict(flattened(self.settings), health_port=self.health)

    def unknown(self) -> list[str]:
        """Return the names of the settings that only a later release has."""
        return [
            name
            for name, _ in flattened(self.settings)
            if name not in dengine.config._schema.FIELDS
        ]

    def known_settings(self) -> dict[str, Any]:
        """Return a copy without the `unknown` settings, which the next helper may need again."""
        settings: dict[str, Any] = json.loads(json.dumps(self.settings))
        for name in self.unknown():
            leave_out(settings, name)
        return settings

    def absolute_paths(self) -> dict[str, str]:
        """Return the settings that name a file, made independent of the working directory."""
        return {
            name: os.path.join(self.cwd, value)
            for name, value in flattened(self.known_settings())
            if value
            and isinstance(value, str)
            and dengine.config._schema.FIELDS[name].range == "path"
        }

    def save_paths(self, files: Files) -> None:
        """Note where a helper has found its state machines, for processes that never met it."""
        with ignoring(OSError), files.opened(HELPER_FILE, os.O_WRONLY | os.O_CREAT) as fd:
            os.ftruncate(fd, os.write(fd, json.dumps([self.path, self.cwd]).encode()))

    def with_saved_paths(self, directory: str) -> Options:
        """Return the options for restarting the last helper, which may have had newer code."""
        with ignoring(OSError, ValueError), open(f"{directory}/{HELPER_FILE}", "rb") as file:
            if self.user is not None and os.fstat(file.fileno()).st_uid == self.user[0]:
                path, cwd = json.load(file)
                return self._replace(path=path, cwd=cwd)
        return self


def flattened(table: Mapping[str, object], prefix: str = "") -> Iterator[tuple[str, object]]:
    for name, value in table.items():
        if prefix + name in dengine.config._schema.SECTIONS and isinstance(value, dict):
            yield from flattened(value, f"{prefix}{name}.")
        else:
            yield prefix + name, value


def options_of(
    config: dengine.config.Config,
    from_directory: bool,
    machines: Mapping[str, object] | None,
    health: list[Any] | None = None,
) -> Options:
    is_default = isinstance(config, Section)
    settings = default_table(config.cluster.db_root_dir) if is_default else table_of(config)
    settings["machines"] = {
        **settings["machines"],
        **{name: import_path(name, machine) for name, machine in (machines or {}).items()},
    }
    try:
        cwd = os.getcwd()
    except OSError:  # it was removed
        cwd = "/"
    path = [os.path.join(cwd, each) for each in sys.path if isinstance(each, str)]
    return Options(settings, from_directory, health, path, cwd)


def table_of(config: dengine.config.Config) -> dict[str, Any]:
    settings = dengine.config._load.as_table(config)
    for name in NEWER:
        if (
            dengine.config._load.value_of(config, name)
            == dengine.config._schema.FIELDS[name].default
        ):
            leave_out(settings, name)
    return settings


def leave_out(table: dict[str, object], name: str) -> None:
    """Remove a setting by its dotted name, and its section if nothing else is in it."""
    first, _, rest = name.partition(".")
    if rest and isinstance(section := table.get(first), dict):
        leave_out(section, rest)
        if section:
            return
    table.pop(first, None)


def import_path(name: str, machine: object) -> str:
    """Return the "module:Class" from which the node's process creates a state machine."""
    if isinstance(machine, type):
        machine = f"{machine.__module__}:{machine.__qualname__}"
    if not isinstance(machine, str):
        raise ConfigError(
            f"the machine {name} of a shared store runs in another process; pass its "
            'class or its import path, such as "shop.ledger:Ledger", not an object'
        )
    if machine.startswith(("__main__:", "__mp_main__:")) or "<locals>" in machine:
        raise ConfigError(
            f"the machine {name} of a shared store runs in another process, which "
            f"cannot import {machine}; define the class in a module"
        )
    return machine


def required(options: Options, given: tuple[str, ...] = ()) -> dict[str, object]:
    """Return the settings that the caller chose: all of a file, or those that are not defaults."""
    values = options.values()
    defaults: dict[str, object] = {"health_port": None, "machines": {}}
    if options.from_directory:
        defaults |= flattened(dengine.config._load.as_table(dengine.config.single(".")))
    return {
        name: value
        for name, value in values.items()
        if name not in IGNORED
        and (name in given or name not in defaults or value != defaults[name])
    }


def is_subset(part: object, whole: object) -> bool:
    return isinstance(part, dict) and isinstance(whole, dict) and part.items() <= whole.items()


def check_agreement(directory: str, wanted: Mapping[str, object], running: Options) -> None:
    """Raise ConfigError if the running node cannot stand in for the wanted one."""
    if not wanted:
        return
    # A node's options may leave out a setting that has its default. They have lists for tuples.
    values = {
        name: [*field.default] if isinstance(field.default, tuple) else field.default
        for name, field in dengine.config._schema.FIELDS.items()
    } | running.values()
    for name, value in wanted.items():
        # A handle that a later release has pickled may want a setting that this one does not know.
        # Such a setting counts as agreed.
        found = values.get(name, value)
        if found == value or (name == "machines" and is_subset(value, found)):
            continue
        show = dengine.config._schema.show
        problem = (
            f"{printable(directory)} is already open with {name} = {show(found)}, not {show(value)}"
        )
        if name.startswith(ESSENTIAL) or (name, value) == (
            dengine.config._schema.STRATEGY,
            "DiskFirst",
        ):
            raise ConfigError(
                f"{problem}; open it with the same options everywhere, or close it "
                "in all processes first"
            )
        log.warning("%s; %s", problem, TO_CHANGE)

"""Merges the settings of a file, the environment and flags, and validates them."""

import contextlib
import json
import os
import re
from collections.abc import Iterator, Mapping
from operator import attrgetter
from typing import Any, NamedTuple

import msgspec

import dengine
from dengine import _later as later
from dengine._system.addresses import with_shown_addresses
from dengine._system.paths import store_path, user_path
from dengine.config._messages import closest, explain
from dengine.config._normalize import coerce, normalize_key
from dengine.config._rules import RULES
from dengine.config._schema import (
    FIELDS,
    FLUSH,
    KEYS,
    SECTIONS,
    STRATEGY,
    TRUSTED,
    Batch,
    BatchPolicy,
    Config,
    Member,
    Strategy,
    show,
)
from dengine.errors import ConfigError

ENVIRONMENT = "DENGINE__"  # + SECTION__KEY
# Variable names with single underscores are a common mistake and cause a warning.
MISSPELLED = {f"DENGINE_{key.upper().replace('.', '_')}": key for key in FIELDS}

log = later.Logger("dengine")


def load(
    path: str | bytes | os.PathLike[str] | os.PathLike[bytes],
    overrides: Mapping[str, object] = {},
    environ: Mapping[str, str] | None = None,
) -> Config:
    """Load a TOML configuration file. Raise `ConfigError` if it is unreadable or invalid.

    Args:
        path: The file. Its `.toml` suffix is optional.
        overrides: Settings by their dotted names, such as `{"http.port": 8081}`. They override the
            file and the environment. Entries whose value is None are ignored.
        environ: The environment, whose `DENGINE__SECTION__KEY` variables override the file.
            Defaults to `os.environ`.
    """
    text, name = dengine.config._toml.read_file(user_path(path, "configuration"))
    return loads(text, name, overrides, os.environ if environ is None else environ)


def loads(
    text: str, name: str, overrides: Mapping[str, object] = {}, environ: Mapping[str, str] = {}
) -> Config:
    """Like `load`, but parse a string.

    Args:
        text: The configuration, in TOML.
        name: The file name to use in error messages.
        overrides: As in `load`.
        environ: As in `load`, but by default no environment variables apply.
    """
    config = _check(name, dengine.config._toml.parse_toml(text, name), overrides, environ)
    if any(m.status == 2 for m in config.cluster.initial_cluster):
        log.warning("%s: status = 2 is read as 3 (active)", name)
    if not config.raft.snapshot.enable:
        log.warning("%s: raft.snapshot.enable = false is ignored; snapshots stay on", name)
    return config


def single(
    directory: str | bytes | os.PathLike[str] | os.PathLike[bytes],
    *,
    strategy: Strategy = "DiskFirst",
    flush_policy: object = None,
    overrides: Mapping[str, object] = {},
) -> Config:
    """Return the configuration of an embedded single-node cluster with its data in `directory`.

    Args:
        directory: The data directory.
        strategy: The setting `raft.persistence.strategy`: "DiskFirst", the default, or "MemFirst".
        flush_policy: The setting `raft.persistence.flush_policy`. By default, MemFirst syncs every
            20 ms or 10,000 entries.
        overrides: Other settings, as in `load`.
    """
    # With a lower threshold, a single writer would sync continuously and its writes would block on
    # pages under writeback: a put takes 3.0 us with a threshold of 100, and 1.8 us with this one.
    if flush_policy is None and strategy == "MemFirst":
        flush_policy = {"Batch": {"threshold": 10_000, "interval_ms": 20}}
    name = store_path(directory)
    table = {
        "cluster": {
            "node_id": 1,
            "db_root_dir": name,
            "initial_cluster": [{"id": 1, "address": "127.0.0.1:9081"}],
        }
    }
    given = {STRATEGY: strategy, FLUSH: flush_policy}
    return _check(name, table, {**given, **overrides}, {})


def checked(config: Config) -> Config:
    """Validate a `Config` that was built in code, by the same rules as a file, and return it."""
    return from_table(as_table(config))


def as_table(config: Config) -> dict[str, Any]:
    """Return the configuration as plain data, as if it had been read from a file."""
    table: dict[str, Any] = json.loads(json.dumps(msgspec.to_builtins(config, enc_hook=str)))
    if not config.cluster.listen_address:  # node_id is not in initial_cluster; a rule reports that
        del table["cluster"]["listen_address"]
    _remove_nulls(table)
    return table


def _remove_nulls(table: dict[str, object], prefix: str = "") -> None:
    """Remove the settings that are None by default and have not been set, as TOML has no null."""
    for key, value in list(table.items()):
        path = prefix + key
        if path in SECTIONS and isinstance(value, dict):
            _remove_nulls(value, f"{path}.")
        elif value is None and path in FIELDS and FIELDS[path].default is None:
            del table[key]


def from_table(table: Mapping[str, object], overrides: Mapping[str, object] = {}) -> Config:
    """Validate the result of `as_table` and return its configuration."""
    return _check("Config", table, overrides, {})


class Setting(NamedTuple):
    value: object
    origin: str  # file, environment variable or flag
    written: str = ""  # the key as spelled in the file


def _check(
    name: str,
    table: Mapping[str, object],
    overrides: Mapping[str, object],
    environ: Mapping[str, str],
) -> Config:
    settings: dict[str, Setting] = {}
    for path, setting in _from_table(table, name):
        if path in settings:
            odd = next(w for w in (setting.written, settings[path].written) if w != path)
            raise _error(
                f"{name}: {odd}: did you mean {path}? That key is already set; remove one "
                "of the two"
            )
        settings[path] = setting
    settings |= _from_environment(environ)
    settings |= _from_overrides(overrides)
    nested: dict[str, Any] = {}
    for path, setting in settings.items():
        setting = settings[path] = setting._replace(value=coerce(setting.value, path))
        _check_type(path, setting)
        if path == "cluster.db_root_dir":
            setting = setting._replace(value=user_path(str(setting.value), "data directory"))
        *sections, key = path.split(".")
        node = nested
        for section in sections:
            node = node.setdefault(section, {})
        node[key] = setting.value
    cluster = nested.get("cluster", {})
    if "db_root_dir" not in cluster and "node_id" in cluster:  # only a file can omit it
        directory = cluster["db_root_dir"] = f"./db/{cluster['node_id']}"
        settings["cluster.db_root_dir"] = Setting(directory, name)
        log.warning(
            "%s: cluster.db_root_dir is not set; using %s", name, os.path.abspath(directory)
        )
    for path, field in FIELDS.items():
        if field.default is msgspec.NODEFAULT and path not in settings:
            raise ConfigError(f"{name}: {path} is missing; expected {field.range}")
    config = msgspec.convert(nested, Config)
    for rule in RULES:
        value, other = value_of(config, rule.key), value_of(config, rule.other)
        if not rule.holds(value, other):
            origins = [settings[k].origin for k in (rule.key, rule.other) if k in settings]
            origin = next((o for o in origins if o != name), name)
            than = f" {rule.other_label} = {show(other)}" if rule.other else ""
            raise _error(
                f"{origin}: {rule.key} = {show(value)}: must {rule.requirement}{than}; {rule.fix}"
            )
    return config


def value_of(config: Config, path: str) -> object:
    """Return the attribute with this dotted name, or `config` itself for ""."""
    return attrgetter(path)(config) if path else config


def _from_table(
    table: Mapping[str, object], origin: str, prefix: str = ""
) -> Iterator[tuple[str, Setting]]:
    for key, value in table.items():
        written = prefix + key
        path = normalize_key(written)
        if path not in KEYS:
            raise _unknown(origin, path, value)
        if path in FIELDS:
            yield path, Setting(value, origin, written)
        elif isinstance(value, dict):
            yield from _from_table(value, origin, written + ".")
        else:
            raise _error(f"{origin}: {path} = {show(value)}: is a section; use [{path}]")


def _from_environment(environ: Mapping[str, str]) -> Iterator[tuple[str, Setting]]:
    """Yield the settings in `environ`. Empty variables count as unset, as in Compose and shells."""
    for name in sorted(n for n in environ if n.startswith("DENGINE_") and environ[n].strip()):
        if not name.startswith(ENVIRONMENT):
            if (path := MISSPELLED.get(name.replace("__", "_"))) is not None:
                log.warning("$%s is ignored; to set %s, use %s", name, path, variable(path))
            continue
        path = normalize_key(name.removeprefix(ENVIRONMENT).replace("__", "."))
        value: object = environ[name].strip()
        if path not in FIELDS:
            raise _unknown(f"${name}", path.lower(), value)
        if environ[name].strip()[0] in "'\"":
            with contextlib.suppress(ValueError, RecursionError):
                value = dengine.config._toml.toml_value(environ[name])
        yield path, Setting(value, f"${name}")


def _from_overrides(overrides: Mapping[str, object]) -> Iterator[tuple[str, Setting]]:
    for path, value in overrides.items():
        if path not in FIELDS:
            raise _unknown("override", path, value)
        if value is not None:
            origin = FIELDS[path].extra("flag") or "override"
            yield path, Setting(msgspec.to_builtins(value, enc_hook=str), origin)


def _check_type(path: str, setting: Setting) -> None:
    field = FIELDS[path]
    try:
        msgspec.convert(setting.value, field.type)
    except msgspec.ValidationError as e:
        what, _, inside = str(e).partition(" - at `$")
        fix = f"use {field.range}"
        value: Any = setting.value
        for index, name in re.findall(r"\[(\d+)\]|\.(\w+)", inside):
            value = value[int(index) if index else name]
        if unknown := re.search("unknown field `(.+)`", what):
            names = [n for s in (Member, BatchPolicy, Batch) for n in s.__struct_encode_fields__]
            near = closest(unknown[1], names)
            fix = "".join(f"did you mean {n}? " for n in near) + fix
        key = path + inside.removesuffix("`")
        message = f"{setting.origin}: {key} = {show(value)}: {explain(what, value)}; {fix}"
        raise _error(message.replace("`", "")) from None


def environment_trusts_network() -> bool:
    """Return whether the variable of access.trusted_network is true in this process."""
    own = {variable(TRUSTED): os.environ.get(variable(TRUSTED), "")}
    return any(coerce(setting.value, TRUSTED) is True for _, setting in _from_environment(own))


def variable(path: str) -> str:
    """Return the name of the environment variable for a key."""
    return ENVIRONMENT + path.upper().replace(".", "__")


def _error(message: str) -> ConfigError:
    """Return a ConfigError without passwords, and with control characters escaped as in TOML."""
    return ConfigError(
        "".join(
            c if c.isprintable() else f"\\u{ord(c):04X}" if ord(c) <= 0xFFFF else f"\\U{ord(c):08X}"
            for c in with_shown_addresses(message)
        )
    )


def _unknown(origin: str, path: str, value: object) -> ConfigError:
    spelled = variable if origin.startswith("$") else str
    if path in SECTIONS:
        first = next(key for key in FIELDS if key.startswith(f"{path}."))
        return _error(
            f"{origin}: {path} = {show(value)}: is a section; set one of its keys, such "
            f"as {spelled(first)}"
        )
    leaves = {p.rpartition(".")[2]: p for p in KEYS}
    near = closest(path, KEYS, 0.8) or [leaves[k] for k in closest(path.rpartition(".")[2], leaves)]
    fix = f"did you mean {near[0]}?" if near else "remove it: this version has no such key"
    if near and origin.startswith("$") and near[0] in FIELDS:
        fix += f" Its environment variable is {variable(near[0])}"
    return _error(f"{origin}: {path} = {show(value)}: unknown key; {fix}")

"""A configuration from a file, the environment and flags, in rising order.

Decides where each value comes from, and refuses what `dengine.config._schema` does not allow with one
`ConfigError` that names the source, the key, the value and the fix. A `Config` can be made in code
as well; whoever uses it checks it (`checked`). Knows nothing of how a value is used, nor of what a
data directory holds. `python -m dengine.config` prints docs/configuration.md.
"""

import contextlib
import difflib
import logging
import os
import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from dengine._system.paths import user_path
from dengine.config._normalize import decoded, fitting, key_of, table_of, toml_value
from dengine.config._schema import (
    FIELDS,
    FLUSH,
    KEYS,
    RULES,
    SECTIONS,
    Batch,
    BatchPolicy,
    Cluster,
    Config,
    Election,
    Field,
    Http,
    Limits,
    Log,
    Member,
    Mmap,
    Persistence,
    Policy,
    Raft,
    ReadConsistency,
    Replication,
    Section,
    Snapshot,
    Strategy,
    Tls,
    Watch,
    split_address,
)
from dengine.errors import ConfigError

__all__ = ["Batch", "BatchPolicy", "Cluster", "Config", "Election", "Http", "Limits", "Log",
           "Member", "Mmap", "Persistence", "Policy", "Raft", "ReadConsistency", "Replication",
           "Snapshot", "Strategy", "Tls", "Watch", "load", "loads", "single", "split_address"]

ENVIRONMENT = "DENGINE__"  # + SECTION__KEY
ONE_LINE = {f"DENGINE_{key.upper().replace('.', '_')}": key for key in FIELDS}  # as others have it

log = logging.getLogger("dengine")


def load(path: str | bytes | os.PathLike[str] | os.PathLike[bytes],
         overrides: Mapping[str, object] = {}, environ: Mapping[str, str] | None = None) -> Config:
    """The file, overridden by the environment, overridden by `overrides` ({"http.port": 8081}).

    `.toml` may be left out of the path; an override of None is none. `environ`: by default that of
    this process.
    """
    file = Path(user_path(path, "configuration"))
    try:
        if not file.is_file():
            if file.is_dir():
                raise ConfigError(f"{file}: a folder; give the path of a .toml file" + in_it(file))
            file = file.parent / (file.name.removesuffix(".toml") + ".toml")
        data = file.read_bytes()
    except OSError as e:
        raise ConfigError(f"{file}: {e.strerror}; give the path of a .toml file") from None
    return loads(decoded(data, str(file)), str(file), overrides,
                 os.environ if environ is None else environ)


def in_it(folder: Path) -> str:
    names = sorted(file.name for file in folder.glob("*.toml"))
    return f", such as {folder / names[0]}" if names else ""


def loads(text: str, name: str, overrides: Mapping[str, object] = {},
          environ: Mapping[str, str] = {}) -> Config:
    """Like `load`, from the text of a file that errors call `name`."""
    config = _check(name, table_of(text, name), overrides, environ)
    if any(m.status == 2 for m in config.cluster.initial_cluster):
        log.warning("%s: status = 2 is read as 3 (active)", name)
    return config


def single(directory: str | bytes | os.PathLike[str] | os.PathLike[bytes], *,
           strategy: Strategy = "DiskFirst", flush_policy: object = None,
           overrides: Mapping[str, object] = {}) -> Config:
    """One embedded node in `directory`. MemFirst without a policy is synced every 20 ms.

    A lower threshold than 10,000 would keep a lone writer syncing without a pause, and its writes
    wait for the pages under a sync: 3.0 instead of 1.8 us a put, measured with 100.
    """
    if flush_policy is None and strategy == "MemFirst":
        flush_policy = {"Batch": {"threshold": 10_000, "interval_ms": 20}}
    name = user_path(directory, "data directory")
    table = {"cluster": {"node_id": 1, "db_root_dir": name,
                         "initial_cluster": [{"id": 1, "address": "127.0.0.1:9081"}]}}
    given = {"raft.persistence.strategy": strategy, FLUSH: flush_policy}
    return _check(name, table, {**given, **overrides}, {})


def checked(config: Config) -> Config:
    """One that was made in code: the same must hold as for a file."""
    table = msgspec.to_builtins(config, enc_hook=str)
    if not config.cluster.listen_address:  # this node is not in initial_cluster, which is refused
        del table["cluster"]["listen_address"]
    return _check("Config", table, {}, {})


class Setting(NamedTuple):
    value: object
    origin: str  # file, environment variable or flag
    written: str = ""  # of a file: the key as it stands there


def _check(name: str, table: Mapping[str, object], overrides: Mapping[str, object],
           environ: Mapping[str, str]) -> Config:
    settings: dict[str, Setting] = {}
    for path, setting in _from_table(table, name):
        if path in settings:
            odd = next(w for w in (setting.written, settings[path].written) if w != path)
            raise _error(f"{name}: {odd}: did you mean {path}? That is given as well; remove one "
                         "of the two")
        settings[path] = setting
    settings |= _from_environment(environ)
    settings |= _from_overrides(overrides)
    nested: dict[str, Any] = {}
    for path, setting in settings.items():
        setting = settings[path] = setting._replace(value=fitting(setting.value, path))
        _check_type(path, setting)
        if path == "cluster.db_root_dir":
            setting = setting._replace(value=user_path(str(setting.value), "data directory"))
        *sections, key = path.split(".")
        node = nested
        for section in sections:
            node = node.setdefault(section, {})
        node[key] = setting.value
    for path, field in FIELDS.items():
        if field.default is msgspec.NODEFAULT and path not in settings:
            raise ConfigError(f"{name}: {path} is missing; set it: {field.range}")
    config = msgspec.convert(nested, Config)
    for rule in RULES:
        value, other = _value(config, rule.key), _value(config, rule.other)
        if not rule.holds(value, other):
            origins = [settings[k].origin for k in (rule.key, rule.other) if k in settings]
            origin = next((o for o in origins if o != name), name)
            than = f" {rule.than} = {show(other)}" if rule.other else ""
            raise _error(
                f"{origin}: {rule.key} = {show(value)}: must be {rule.law}{than}; {rule.fix}")
    return config


def _value(config: Config, path: str) -> Any:
    value: Any = config
    for name in path.split(".") if path else ():
        value = getattr(value, name)
    return value


def _from_table(table: Mapping[str, object], origin: str,
                prefix: str = "") -> Iterator[tuple[str, Setting]]:
    for key, value in table.items():
        written = prefix + key
        path = key_of(written)
        if path not in KEYS:
            raise _unknown(origin, path, value)
        if path in FIELDS:
            yield path, Setting(value, origin, written)
        elif isinstance(value, dict):
            yield from _from_table(value, origin, written + ".")
        else:
            raise _error(f"{origin}: {path} = {show(value)}: is a section; write [{path}]")


def _from_environment(environ: Mapping[str, str]) -> Iterator[tuple[str, Setting]]:
    """An empty variable is none: that is how Compose and shells pass on what is not set."""
    for name in sorted(n for n in environ if n.startswith("DENGINE_") and environ[n].strip()):
        if not name.startswith(ENVIRONMENT):
            if (path := ONE_LINE.get(name)) is not None:
                log.warning("$%s is not read: the variable of %s is %s", name, path, variable(path))
            continue
        path = key_of(name.removeprefix(ENVIRONMENT).replace("__", "."))
        value: object = environ[name].strip()
        if path not in FIELDS:
            raise _unknown(f"${name}", path.lower(), value)
        if environ[name].strip()[0] in "'\"":
            with contextlib.suppress(ValueError, RecursionError):
                value = toml_value(environ[name])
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
            near = difflib.get_close_matches(unknown[1], names, 1)
            fix = "".join(f"did you mean {n}? " for n in near) + fix
        key = path + inside.removesuffix("`")
        message = f"{setting.origin}: {key} = {show(value)}: {in_words(what, value)}; {fix}"
        raise _error(message.replace("`", "")) from None


def variable(path: str) -> str:
    """The environment variable of a key."""
    return ENVIRONMENT + path.upper().replace(".", "__")


def _error(message: str) -> ConfigError:
    """Control characters from the user's text are escaped as in TOML."""
    return ConfigError("".join(
        c if c.isprintable() else f"\\u{ord(c):04X}" if ord(c) <= 0xFFFF else f"\\U{ord(c):08X}"
        for c in message))


def _unknown(origin: str, path: str, value: object) -> ConfigError:
    spelled = variable if origin.startswith("$") else str
    if path in SECTIONS:
        first = next(key for key in FIELDS if key.startswith(f"{path}."))
        return _error(f"{origin}: {path} = {show(value)}: is a section; set one of its keys, such "
                      f"as {spelled(first)}")
    leaves = {p.rpartition(".")[2]: p for p in KEYS}
    near = difflib.get_close_matches(path, KEYS, 1, 0.8) or [
        leaves[k] for k in difflib.get_close_matches(path.rpartition(".")[2], leaves, 1)]
    fix = f"did you mean {near[0]}?" if near else "remove it: this version has no such key"
    if near and origin.startswith("$") and near[0] in FIELDS:
        fix += f" Its variable is {variable(near[0])}"
    return _error(f"{origin}: {path} = {show(value)}: unknown key; {fix}")


# -------------------------------------------------------------------------------- words
KINDS = {"int": "a whole number", "float": "a number with a point", "str": "text",
         "bool": "true or false", "array": "a list", "object": "a table"}


def in_words(what: str, value: Any) -> str:
    """What msgspec says of a value, for those who know TOML but no Python."""
    if found := re.fullmatch("Expected `(.+)`, got `(.+)`", what):
        wanted = " or ".join(KINDS.get(kind, kind) for kind in found[1].split(" | "))
        return f"is {KINDS.get(found[2], found[2])}, not {wanted}"
    if found := re.fullmatch("Expected `int` ([<>])= (.+)", what):
        return f"is {'below' if found[1] == '>' else 'above'} {found[2]}"
    if found := re.fullmatch("Expected `array` of length ([<>])= (.+)", what):
        return "is empty" if found[1] == ">" else f"has more than {found[2]} members"
    if found := re.fullmatch("Expected `str` matching regex '(.+)'", what):
        return slip_in_address(value) if "{1,5}" in found[1] else slip_in_text(value, found[1])
    return what.replace("Invalid enum value", "there is no such choice as").replace(
        "Object missing required field", "lacks").replace("Object contains unknown field",
                                                          "has an unknown key")


def slip_in_text(text: str, pattern: str) -> str:
    """Why it does not match a pattern that says which characters there may be, and how many."""
    odd = [c for c in dict.fromkeys(text) if not re.fullmatch(pattern, c)]
    if odd:
        names = ["a space" if c == " " else c if c.isprintable() else repr(c) for c in odd]
        return f"must not have {', '.join(names)} in it"
    return f"has {len(text)} characters" if text else "is empty"


def slip_in_address(text: str) -> str:
    """Why it is no host:port."""
    host, colon, port = text.rpartition(":")
    if "://" in text:
        return "is a URL"
    if not colon or not port.isdecimal():
        return "has no port"
    if ":" in host and not host.startswith("["):
        return f"is an IPv6 address without brackets, [{host}]:{port}"
    return slip_in_text(host, "[A-Za-z0-9._-]+")


def show(value: object) -> str:
    """A value as TOML writes it."""
    match value:
        case bool():
            return str(value).lower()
        case str():
            return f'"{value}"'
        case dict():
            return "{ " + ", ".join(f"{k} = {show(v)}" for k, v in value.items()) + " }"
        case list() | tuple():
            return "[" + ", ".join(map(show, value)) + "]"
        case Section():
            return show(msgspec.to_builtins(value))
    return str(value)


REFERENCE = """\
# Configuration

*Generated by `python -m dengine.config > docs/configuration.md` from `dengine/config/_schema.py`.*

A file is TOML; `config/` has one for each of three nodes and one for a single node. The environment
overrides the file, `DENGINE__SECTION__KEY` with a value as TOML or JSON has it, and flags of
`dengine serve` override both: `DENGINE__RAFT__ELECTION__ELECTION_TIMEOUT_MIN_MS=900`. An empty
variable is none. Capital and small letters make no difference in keys and in words like `MemFirst`.
A `Config` can be [made in code](python.md#config) as well.

An unknown key, a value outside its range and a broken rule are refused at the start, with exit
status 2 and one message: source, key, value and the fix.

`dengine config check FILE` reports the same without starting the node. It also loads the TLS files,
the state machines and the tracing modules, so run it where the node runs. Addresses, ports and the
permissions of the data directory depend on the moment and the user: problems with those are
warnings. It does not read the log, as `dengine check DIR` does. For a file that all nodes share,
add `--node-id`.
"""


def reference() -> str:
    """docs/configuration.md"""
    lines = [REFERENCE]
    for section, definition in SECTIONS.items():
        rows = [_row(p, f) for p, f in FIELDS.items() if p.rpartition(".")[0] == section]
        if rows:
            lines += [f"## `[{section}]`", "", f"{definition.__doc__}", "",
                      "| key | default | unit | range | meaning |", "|---|---|---|---|---|",
                      *rows, ""]
    for path, field in FIELDS.items():
        if "." not in path:  # a table whose keys its user chooses
            lines += [f"## `[{path}]`", "", f"{field.meta.description}: `NAME = "
                      f"{field.range.strip('`')}`.", ""]
    lines += ["## Rules between keys", ""]
    for rule in RULES:
        other = f"`{rule.other}`" if rule.other in FIELDS else rule.than
        lines.append(f"- `{rule.key}` must be {rule.law} {other}".rstrip() + f"; {rule.fix}")
    return "\n".join(lines) + "\n"


def _row(path: str, field: Field) -> str:
    default = field.extra("default") or (
        "required" if field.default is msgspec.NODEFAULT else f"`{show(field.default)}`")
    flag = f"; flag `{f}`" if (f := field.extra("flag")) else ""
    cells = (f"`{path.rpartition('.')[2]}`", default, field.extra("unit"), field.range,
             f"{field.meta.description}{flag}")
    return "| " + " | ".join(cells) + " |"

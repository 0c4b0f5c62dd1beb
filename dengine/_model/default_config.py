"""The settings of a store without options, which need neither the schema nor its validation."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from dengine._model.default_settings import MEM_FIRST, SETTINGS


class Section(SimpleNamespace):
    """Has the attributes of a `Config`, or of one of its sections."""

    count_downtime = None  # a table has no nulls


def default_table(directory: str, strategy: str = "DiskFirst") -> dict[str, Any]:
    """Return what `as_table(single(...))` does."""
    table = SETTINGS | {"cluster": SETTINGS["cluster"] | {"db_root_dir": directory}}
    if strategy == "MemFirst":
        table["raft"] = table["raft"] | {"persistence": MEM_FIRST}
    return table


def as_section(value: Any) -> Any:
    if isinstance(value, dict):
        return Section(**{name.lower(): as_section(each) for name, each in value.items()})
    return tuple(map(as_section, value)) if isinstance(value, list) else value

"""A record that refers to its parent and its children, for states with cycles."""

from dataclasses import dataclass, field
from typing import Any


@dataclass
class Folder:
    name: str
    parent: Any = None
    children: list = field(default_factory=list)

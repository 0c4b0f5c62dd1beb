"""Reads a store's past, by loading a snapshot and applying the log up to a chosen revision.

times.py     records which revision a node had when, and looks that up
files.py     lists and reads the files that hold the past
reading.py   resolves a point, chooses the files, and replays them
memory.py    keeps a replay from taking the memory of a node

A node only records times and hands out its files. The replay runs in the process that asks for it.
Which snapshots a node keeps is decided in _core/snapshot/checkpoint.pxd.
"""

from typing import TYPE_CHECKING

from dengine import _later as later

if TYPE_CHECKING:
    from dengine._node.past import files, reading  # noqa: F401

later.import_on_use(globals())

"""Names for the parts of the plain tuples that the core returns."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from dengine._core.calls import history

if TYPE_CHECKING:
    from dengine._core.calls.engine import LocalEngine
    from dengine._core.calls.history import Row

    # A Row whose value may have been left out.
    PartialRow = tuple[bytes, bytes | None, int, int, int, int]
    # A key, and its row before and after a change.
    RowChange = tuple[bytes, Row | None, Row | None]

ROW_KEY: Final = 0
ROW_VALUE: Final = 1
ROW_MOD_REVISION: Final = 2
ROW_CREATE_REVISION: Final = 3
ROW_VERSION: Final = 4
ROW_LEASE: Final = 5
WITH_ROWS: Final = 2  # the `detail` of a TaskWatcher whose changes are RowChanges


def current_revision(engine: LocalEngine) -> int:
    revision, _, _, _ = history.position(engine)
    return revision


def history_base(engine: LocalEngine) -> int:
    """Return the oldest revision that this node can still read."""
    _, _, _, base = history.position(engine)
    return base

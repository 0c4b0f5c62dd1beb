"""Fixtures shared by the Store tests."""

from collections.abc import Iterator
from pathlib import Path

import pytest

import dengine


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """The data directory that the `store` fixture uses."""
    return tmp_path / "s"


@pytest.fixture
def memory(tmp_path: Path) -> Iterator[dengine.Store]:
    """An empty MemFirst store, for tests that do not depend on the persistence strategy."""
    with dengine.open(tmp_path / "m", strategy="MemFirst") as opened:
        yield opened

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.leaks.census import MACHINES
from tests.support.cluster import Cluster


@pytest.fixture
def where(kind: str, tmp_path: Path) -> Iterator[str]:
    """What to open for the class `kind`: a directory, or the URL of a new node."""
    if "Client" in kind:
        with Cluster(tmp_path, 1, settings={"machines": MACHINES}) as cluster:
            yield f"http://127.0.0.1:{cluster.nodes[1].http}"
    else:
        yield str(tmp_path / "db")

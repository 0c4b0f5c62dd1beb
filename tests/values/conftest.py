import pytest

import dengine


@pytest.fixture
def store(tmp_path):
    with dengine.open(tmp_path / "store", strategy="MemFirst") as opened:
        yield opened

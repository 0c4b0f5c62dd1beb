"""Fixtures shared by the Engine tests."""

import pytest

from tests.support.engines import Loop


@pytest.fixture(params=["own", "current"])
def loop(request: pytest.FixtureRequest) -> Loop:
    """Each value of the `loop` argument of `Engine.open`."""
    return request.param

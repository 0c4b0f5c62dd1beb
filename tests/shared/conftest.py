"""The `path` fixture, and the check that no test leaves a helper process behind."""

import os
import signal
from contextlib import suppress

import pytest

from tests.shared.processes import WAIT_S, helpers
from tests.support.cluster import eventually


@pytest.fixture
def path(tmp_path):
    """The directory for a store. It does not exist yet."""
    return tmp_path / "s"


@pytest.fixture(autouse=True)
def _no_helper_is_left(tmp_path):
    yield
    try:
        eventually("all helpers exit", lambda: not helpers(tmp_path), WAIT_S)
    finally:
        for pid in helpers(tmp_path):
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)

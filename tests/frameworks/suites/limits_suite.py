"""The tests of `limits` for storages and for its three strategies. See ../upstream.py."""

import os
import sys
from unittest.mock import Mock

import pytest

from dengine.contrib.limits import DengineStorage

for name in ("redis", "pytest_lazy_fixtures"):  # only used in the list of other storages
    sys.modules[name] = Mock()

from tests import test_storage, test_strategy  # noqa: E402

URI = f"dengine+{os.environ['SUITE_URL']}"


def for_dengine(original):
    """Return a class with the same tests, but without the fixed list of storages."""
    return type(
        original.__name__,
        (),
        {
            name: test
            for name, test in vars(original).items()
            if name.startswith("test_") and name not in os.environ["SUITE_SKIP"].split()
        },
    )


@pytest.fixture
def uri():
    DengineStorage(URI).reset()
    return URI


@pytest.fixture
def args():
    return {}


@pytest.fixture
def expected_instance():
    return DengineStorage


@pytest.fixture
def fixture():
    return None


TestStorage = for_dengine(test_storage.TestConcreteStorages)
TestFixedWindow = for_dengine(test_strategy.TestFixedWindow)
TestMovingWindow = for_dengine(test_strategy.TestMovingWindow)
TestSlidingWindow = for_dengine(test_strategy.TestSlidingWindow)

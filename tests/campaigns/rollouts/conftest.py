import pytest

from tests.campaigns.rollouts.nodes import Engines, own_modules


@pytest.fixture
def nodes(tmp_path):
    with own_modules() as messages:
        yield Engines(tmp_path, messages)

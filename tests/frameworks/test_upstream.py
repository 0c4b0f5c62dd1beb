"""The frameworks' own tests pass on a shared store and on three nodes."""

import pytest

from tests.frameworks.upstream import PUNCTUAL, SETUPS, run_all


@pytest.mark.long
@pytest.mark.parametrize("setup", SETUPS)
@pytest.mark.network
def test_the_frameworks_own_tests_pass(setup, tmp_path):
    for package, (passed, output) in run_all(setup, tmp_path, PUNCTUAL).items():
        assert passed, f"{package}:\n{output}"

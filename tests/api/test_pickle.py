"""Locks and leases cannot be pickled, even if their store can."""

import copy
import pickle

import pytest

import dengine
from tests.support.engines import run


def assert_refused(holder):
    with pytest.raises(pickle.PicklingError, match="lock or lease"):
        pickle.dumps(holder)


@pytest.mark.parametrize("method", ["lock", "lease"])
def test_those_of_a_shared_store(tmp_path, method):
    with dengine.connect(tmp_path / "store") as store:
        holder = store.lock("job") if method == "lock" else store.lease()
        assert_refused(holder)
        assert type(copy.copy(holder)) is type(holder)
        with holder, pytest.raises((pickle.PicklingError, TypeError)):
            pickle.dumps(holder)
        assert_refused(holder)


@pytest.mark.parametrize("method", ["lock", "lease"])
def test_those_of_a_shared_engine(tmp_path, method):
    async def main():
        async with dengine.connect_async(tmp_path / "store") as engine:
            assert_refused(engine.lock("job") if method == "lock" else engine.lease())

    run(main())

"""The checks that a fenced write gets before it is sent."""

import pytest

import dengine
from dengine.client._commands import kv
from dengine.errors import LeaseLostError


@pytest.mark.parametrize(("value", "ttl"), [(b"v", "soon"), (object(), None)])
def test_the_fence_is_checked_before_the_other_arguments(tmp_path, value, ttl):
    with dengine.open(tmp_path / "store") as store, store.lock("job") as released:
        pass
    with pytest.raises(LeaseLostError):
        kv.put("k", value, None, ttl, fence=released)

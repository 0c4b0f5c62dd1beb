import pytest

from tests.released import versions


@pytest.fixture(params=versions.releases(since=3))
def old(request):
    """The tree of a release, from 0.3 on."""
    return versions.RELEASED[request.param]

"""The fixture `url`: a store that a package's tests share, as a directory and as three nodes."""

import pytest

from dengine.contrib._backend import Backend, store_at
from tests.frameworks.upstream import SETUPS, url_of


@pytest.fixture(scope="package", params=SETUPS)
def shared_url(request, tmp_path_factory):
    with url_of(request.param, tmp_path_factory.mktemp(request.param)) as url:
        user = Backend(url)  # keeps the store open when a test closes its backends
        with user.store:
            yield url


@pytest.fixture
def url(shared_url):
    store_at(shared_url).delete_range(start=b"\0")
    return shared_url

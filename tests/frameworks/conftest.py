"""The fixture `url`: a store that a package's tests share, as a directory and as three nodes."""

from traceback import walk_stack

import pytest

from dengine.client._base import BaseClient
from dengine.contrib._backend import Backend
from tests.frameworks.stores import store_at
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


@pytest.fixture(autouse=True)
def _backends_do_not_depend_on_the_default_consistency(monkeypatch):
    """Check every request that a backend makes during a test."""

    def checked(client, request, *more):
        names = {frame.f_code.co_name for frame, _ in walk_stack(None) if is_backend(frame)}
        route = request.path.partition("?")[0]
        is_read = request.method == "GET" and route.startswith(("/kv", "/item"))
        is_hint = "check" in names or route.endswith("used")
        if names and is_read and not is_hint and "consistency=linearizable" not in request.path:
            unchecked.append(f"{request.path} in {names}")
        return steps(client, request, *more)

    def is_backend(frame):
        return frame.f_globals["__name__"].startswith("dengine.contrib.")

    steps, unchecked = BaseClient._steps, []
    monkeypatch.setattr(BaseClient, "_steps", checked)
    yield
    assert not unchecked

import asyncio
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any

import pytest
import uvloop

from dengine import AsyncClient, Client
from tests.contract.blocking import Blocking
from tests.support.cluster import Cluster


@pytest.fixture(scope="package")
def node_port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    """The HTTP port of a real single node, which the tests share."""
    with Cluster(tmp_path_factory.mktemp("node"), 1) as cluster:
        yield cluster.nodes[cluster.wait_leader()].http


@pytest.fixture(params=[None, asyncio.run, uvloop.run], ids=["blocking", "asyncio", "uvloop"])
def kind(request: pytest.FixtureRequest) -> Callable[..., Any]:
    """`Client`, or a stand-in that runs each call of an AsyncClient in a new event loop."""
    if request.param is None:
        return Client
    return lambda *args, **named: closing(Blocking(AsyncClient(*args, **named), request.param))


@pytest.fixture
def url(node_port: int) -> str:
    return f"127.0.0.1:{node_port}"

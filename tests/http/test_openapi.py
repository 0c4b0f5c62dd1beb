"""Use Schemathesis to check that a running node conforms to its OpenAPI description."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import schemathesis
from hypothesis import HealthCheck, Phase, given, seed, settings
from schemathesis import Case
from schemathesis.checks import positive_data_acceptance

from dengine._server.route_table import description
from tests.support.cluster import Cluster

pytestmark = pytest.mark.long

EXAMPLES = 40
SCHEMA = schemathesis.openapi.from_file(description().decode())
# A schema cannot express that parameters depend on each other or that keys must be unique.
EXCLUDED_CHECKS = [positive_data_acceptance]
# /watch is excluded because Schemathesis would wait forever for the stream to end.
OPERATIONS = {
    f"{o.ok().method.upper()} {o.ok().path}": o.ok()
    for o in SCHEMA.exclude(path="/watch").get_all_operations()
}


@pytest.fixture(scope="module")
def url(tmp_path_factory: Any) -> Iterator[str]:
    directory: Path = tmp_path_factory.mktemp("openapi")
    with Cluster(directory, 1, settings={"machines": {"n": "examples.ledger:Ledger"}}) as cluster:
        cluster.wait_leader()
        yield f"http://127.0.0.1:{cluster.nodes[1].http}"


@pytest.mark.parametrize("name", OPERATIONS)
def test_node_conforms_to_the_openapi_description(name: str, url: str) -> None:
    @seed(24)
    @settings(
        max_examples=EXAMPLES,
        deadline=None,
        database=None,
        phases=[Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    @given(OPERATIONS[name].as_strategy())
    def check(case: Case) -> None:
        case.call_and_validate(base_url=url, excluded_checks=EXCLUDED_CHECKS)

    check()

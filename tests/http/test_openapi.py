"""A running node does what its own description says, whatever somebody else's tool asks of it."""
from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import schemathesis
from hypothesis import HealthCheck, Phase, given, seed, settings
from schemathesis import Case
from schemathesis.checks import positive_data_acceptance

from dengine._server.http.openapi import description
from tests.support.cluster import Cluster

EXAMPLES = 40
SCHEMA = schemathesis.openapi.from_file(description().decode())
# No schema says that two parameters belong together, or that an Idempotency-Key is used once.
SAID_IN_WORDS = [positive_data_acceptance]
# A watch ends when its client goes, which this tool does not do.
OPERATIONS = {f"{o.ok().method.upper()} {o.ok().path}": o.ok()
              for o in SCHEMA.exclude(path="/watch").get_all_operations()}


@pytest.fixture(scope="module")
def url(tmp_path_factory: Any) -> Iterator[str]:
    directory: Path = tmp_path_factory.mktemp("openapi")
    with Cluster(directory, 1, settings={"machines": {"n": "examples.ledger:Ledger"}}) as cluster:
        cluster.wait_leader()
        yield f"http://127.0.0.1:{cluster.nodes[1].http}"


@pytest.mark.long
@pytest.mark.parametrize("name", OPERATIONS)
def test_a_node_does_what_its_description_says(name: str, url: str) -> None:
    @seed(24)
    @settings(max_examples=EXAMPLES, deadline=None, database=None, phases=[Phase.generate],
              suppress_health_check=list(HealthCheck))
    @given(OPERATIONS[name].as_strategy())
    def ask(case: Case) -> None:
        case.call_and_validate(base_url=url, excluded_checks=SAID_IN_WORDS)
    ask()

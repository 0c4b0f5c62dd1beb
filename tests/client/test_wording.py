"""Clients up to 0.8 recognize some errors by their words, so nodes must keep those words."""

import json

import pytest

from dengine._core.http.response import Problem, problem
from dengine._model.outcomes import DEADLINE_PASSED, OUTCOMES
from dengine.client._connection import Response
from dengine.client._response import parse_error

BEGINNINGS = {
    "NO_MEMORY": "This node has no memory left for more data. Nothing was changed.",
    "NO_CHECK": "Unknown path on the health port. Nothing was changed.",
    "TOO_MUCH_AT_ONCE": "The transaction would change more than 10,000 keys, read more than "
    "100,000, or return more than 33 MiB (16 MiB below cluster version 3)",
}


def test_sentences_that_released_clients_parse():
    for name, words in BEGINNINGS.items():
        assert OUTCOMES[name].detail().startswith(words)
    late = OUTCOMES["PROPOSED_NOTHING"].detail(DEADLINE_PASSED)
    assert late.startswith("Its Dengine-Deadline has passed. Nothing was changed.")
    assert "/primary" in OUTCOMES["NO_CHECK"].detail()
    assert "/primary" not in OUTCOMES["NOT_FOUND"].detail()


def test_node_sends_the_cause():
    assert b'"cause":"health_port"' in problem(Problem.NO_CHECK)


@pytest.mark.parametrize("name", ["NO_MEMORY", "NO_CHECK"])
def test_client_prefers_the_cause(name):
    row = OUTCOMES[name]
    body = json.dumps({"code": row.code, "cause": row.cause, "detail": "Reworded."}).encode()
    assert parse_error(Response(row.http, {}, body), True, "").spec is row

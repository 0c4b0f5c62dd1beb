"""Clients recognize an error by its code and cause. Those of 0.10 also match the words of one."""

import json

import pytest

from dengine._core.http.response import Problem
from dengine._model.outcomes import OUTCOMES
from dengine.client._connection import Response
from dengine.client._response import parse_error
from tests.sim.problems import problem


def test_sentence_that_the_last_release_parses():
    assert (
        OUTCOMES["TOO_MUCH_AT_ONCE"]
        .detail()
        .startswith(
            "The transaction would change more than 10,000 keys, read more than 100,000, or return "
            "more than 33 MiB (16 MiB below cluster version 3)"
        )
    )


def test_node_sends_the_cause():
    assert b'"cause":"health_port"' in problem(Problem.NO_CHECK)


@pytest.mark.parametrize("name", ["NO_MEMORY", "NO_CHECK"])
def test_client_prefers_the_cause(name):
    row = OUTCOMES[name]
    body = json.dumps({"code": row.code, "cause": row.cause, "detail": "Reworded."}).encode()
    assert parse_error(Response(row.http, {}, body), True, "").spec is row


@pytest.mark.parametrize("cause", ["transaction_limits", ""])
def test_only_the_cause_marks_the_limits_of_a_transaction(cause):
    row = OUTCOMES["TOO_MUCH_AT_ONCE"]
    detail = "Reworded." if cause else row.detail()
    body = json.dumps({"code": row.code, "cause": cause, "detail": detail}).encode()
    error = parse_error(Response(row.http, {}, body), True, "").error()
    assert (error.cause, str(error)) == (cause, row.message() if cause else detail)

"""State machines over HTTP: JSON arguments and results, and retries of a command."""

from __future__ import annotations

import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from dengine import Client, Machine, Refused, command, errors
from dengine._machines.command_results import MAX_RESULT_BYTES
from tests.security.harness import create_token
from tests.support.cluster import Answer, Cluster, eventually, request

MACHINES = {"machines": {"ledger": "tests.machines.ledger:Ledger"}}


@pytest.fixture(scope="module")
def port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    with Cluster(tmp_path_factory.mktemp("machines"), 1, settings=MACHINES) as cluster:
        yield cluster.nodes[1].http


def call(port: int, name: str, arguments: Any = None, **headers: str) -> Answer:
    body = b"" if arguments is None else json.dumps(arguments).encode()
    return request(
        port,
        "POST",
        f"/machines/{name}",
        body,
        headers={name.replace("_", "-"): value for name, value in headers.items()},
    )


def test_named_and_positional_arguments(port: int) -> None:
    assert call(port, "ledger/pay_in", {"account": "a", "amount": 5}).json == {"result": 5}
    assert call(port, "ledger/pay_in", ["a", 5]).json == {"result": 10}
    assert call(port, "ledger/pay_in", {"*": ["a"], "amount": 5}).json == {"result": 15}
    assert call(port, "ledger/balance?consistency=linearizable", ["a"]).json == {"result": 15}
    assert call(port, "ledger/total").json["result"][1] == 0
    described = request(port, "GET", "/machines").json["ledger"]
    assert described["pay_in"] == {"takes": "account: str, amount: int", "changes": True}


def test_retry_gets_the_original_response(port: int) -> None:
    call(port, "ledger/pay_in", ["from", 10])
    for _ in range(3):
        moved = call(port, "ledger/transfer", ["from", "to", 4], Idempotency_Key="one")
        assert moved.json == {"result": 6}
        refused = call(port, "ledger/transfer", ["from", "to", 40], Idempotency_Key="two")
        assert (refused.status, refused.json["code"]) == (406, "refused")
        assert refused.json["detail"] == "not enough money"
    assert call(port, "ledger/balance", ["to"]).json == {"result": 4}
    assert call(port, "ledger/fail", [1], Idempotency_Key="three").json == {"result": 1}
    for key, name, arguments in (("one", "transfer", ["from", "to", 5]), ("three", "sleep", [1])):
        other = call(port, f"ledger/{name}", arguments, Idempotency_Key=key)
        assert (other.status, other.json["code"]) == (422, "idempotency_key_reused")
    assert call(port, "ledger/balance", ["to"]).json == {"result": 4}


@pytest.mark.long
def test_error_of_a_command_omits_its_arguments(port: int) -> None:
    for _ in range(2):
        failed = call(port, "ledger/fail", [0], Idempotency_Key="failing")
        assert "command ledger.fail/1 failed with ZeroDivisionError" in failed.json["detail"]


def test_retry_of_a_running_command_waits_for_it(port: int) -> None:
    with ThreadPoolExecutor(5) as pool:
        responses = pool.map(
            lambda _: call(port, "ledger/sleep", [0.5], Idempotency_Key="slow"), range(5)
        )
    assert [response.json for response in responses] == [{"result": None}] * 5


@pytest.mark.parametrize(
    ("name", "arguments", "message"),
    [
        ("ledger/pay_in", "text", "neither an object nor a list"),
        ("ledger/pay_in", {"account": "a"}, "amount is missing"),
        ("ledger/pay_in", {"account": "a", "amount": "5"}, "Expected `int`"),
        ("ledger/pay_out", ["a", 5], "has no command 'pay_out'"),
        ("book/pay_in", ["a", 5], "'book' has no command"),
        ("ledger/balance?consistency=none", ["a"], "must be linearizable"),
    ],
)
def test_invalid_request_is_refused(port: int, name: str, arguments: Any, message: str) -> None:
    response = call(port, name, arguments)
    assert (response.status, response.json["code"]) == (400, "bad_call")
    assert message in response.json["detail"]


def test_calls_through_the_client(port: int) -> None:
    with Client(f"http://127.0.0.1:{port}") as client:
        ledger = client.machine("ledger")
        assert ledger.pay_in("c", amount=5) == 5
        with pytest.raises(Refused, match=r"^not enough money$"):
            ledger.transfer("c", "d", 6)
        with pytest.raises(errors.RequestError, match="amount is missing"):
            ledger.pay_in("c")
        with pytest.raises(errors.RequestError, match="cannot be encoded as JSON"):
            ledger.pay_in("c", object())


class Printer(Machine):
    @command
    def page(self, size: int) -> str:
        return "x" * size


@pytest.mark.long
def test_first_attempt_gets_a_result_that_is_not_kept_for_retries(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, settings={"machines": {"p": f"{__name__}:Printer"}}) as one:
        first, retry = (
            call(one.nodes[1].http, "p/page", [MAX_RESULT_BYTES], Idempotency_Key="k")
            for _ in range(2)
        )
    assert (first.status, retry.status) == (200, 504)
    assert len(first.json["result"]) == MAX_RESULT_BYTES


@pytest.mark.long
def test_eventual_query_with_a_token_needs_no_leader(tmp_path: Path) -> None:
    with Cluster(tmp_path, settings={**MACHINES, "access": {"required": True}}) as cluster:
        node = cluster.nodes[1]
        admin = (node.data / "admin.token").read_text().strip()
        token = create_token(node.health, admin, "web", {"rights": ["read", "write"]})
        cluster.kill(2, 3)
        eventually("node 1 has no leader", lambda: cluster.check(1, "/ready") == 503, 10)
        for name, arguments, status in (
            ("balance?consistency=eventual", ["a"], 200),
            ("balance?consistency=linearizable", ["a"], 503),
            ("pay_in?consistency=eventual", ["a", 1], 503),
        ):
            response = call(node.http, f"ledger/{name}", arguments, Authorization=f"Bearer {token}")
            assert response.status == status

"""Differential tests against etcd over JSON and gRPC, and tests of the comparison itself."""

from collections.abc import Callable, Iterator
from contextlib import closing
from itertools import product
from typing import Any

import pytest

from tests.etcd import watches
from tests.etcd.compare import Comparison, Side, comparing, shrink
from tests.etcd.grpc_client import needs_grpc
from tests.etcd.grpc_side import GrpcSide
from tests.etcd.oracle import etcd, missing
from tests.etcd.requests import INVALID, Generator, Request, Revision, SortOrder
from tests.etcd.tested import gateway

OPERATIONS = 2000
SEED = 2026
pytestmark = [pytest.mark.long, pytest.mark.needs(missing())]


@pytest.fixture(scope="module", params=[Side, pytest.param(GrpcSide, marks=needs_grpc)])
def comparison(request: pytest.FixtureRequest) -> Iterator[Comparison]:
    with (
        gateway() as tested,
        etcd() as oracle,
        comparing(tested, oracle, SEED, request.param) as opened,
    ):
        yield opened


@pytest.fixture(scope="module")
def generator(comparison: Comparison) -> Generator:
    return Generator(SEED)


def test_requests(comparison: Comparison, generator: Generator) -> None:
    assert not (found := comparison.run(generator.sequence(OPERATIONS))), found


def test_past_reads_after_every_kind_of_change(
    comparison: Comparison, generator: Generator
) -> None:
    """Each of two keys is absent, created, unchanged, updated or deleted since the revision."""
    keys, span = (b"past/1", b"past/2"), {"key": b"past/", "range_end": b"past0"}
    put, delete, keep = "request_put", "request_delete_range", "request_range"
    histories = (delete, keep), (delete, put), (put, keep), (put, put), (put, delete)
    descend = {"sort_order": SortOrder.DESCEND}
    options = {}, {"limit": 1}, {"count_only": True}, descend, {"key": keys[0], "range_end": b""}
    reads = [{"request_range": {**span, "revision": Revision(-1), **each}} for each in options]
    tick = {put: {"key": b"tick"}}  # so that each step takes one revision
    for one, other in product(histories, repeat=2):
        steps = [
            [{first: {"key": keys[0]}}, {second: {"key": keys[1]}}, tick]
            for first, second in zip(one, other, strict=True)
        ]
        requests = [generator.request("kv/txn", {"success": each}) for each in (*steps, reads)]
        requests.append(generator.request("kv/range", reads[0]["request_range"]))
        assert not (found := comparison.run(requests)), found
    assert not comparison.step(generator.request("kv/deleterange", {"key": b"tick"}))


def test_invalid_requests(comparison: Comparison, generator: Generator) -> None:
    """Report every difference, not just the first."""
    found = [comparison.step(generator.invalid(one)) for one in INVALID]
    assert not any(found), "\n".join(str(difference) for difference in found if difference)


def test_watches(comparison: Comparison, generator: Generator) -> None:
    assert not (found := watches.compare(comparison, generator)), found


def test_lease_expiry(comparison: Comparison, generator: Generator) -> None:
    assert not (found := watches.compare_expiry(comparison, generator)), found


# ------------------------------------------------------------------------- the comparison itself
class CorruptingSide(Side):
    """Corrupts the responses of its gateway with the function `corrupt`."""

    def __init__(self, port: int) -> None:
        super().__init__(port)
        self.corrupt: Callable[[dict[str, Any]], object] = unchanged

    def normalize(self, value: Any) -> Any:
        result = super().normalize(value)
        if isinstance(result, dict):
            self.corrupt(result)
        return result


def unchanged(part: dict[str, Any]) -> None:
    """Leave the response unchanged."""


def count_only_returned_keys(part: dict[str, Any]) -> None:
    if "more" in part:
        part["count"] = str(len(part["kvs"]))


def add_explicit_false(part: dict[str, Any]) -> None:
    if "responses" in part:
        part.setdefault("succeeded", False)


def change_error_text(part: dict[str, Any]) -> None:
    if part.get("code") == 5:
        part["error"] = part["message"] = "etcdserver: no such lease"


def drop_prev_kv(part: dict[str, Any]) -> None:
    if "kv" in part:
        part.pop("prev_kv", None)


def test_comparison_detects_corrupted_responses() -> None:
    """Two etcd servers given the same requests agree, so only the corruption can differ."""
    generator = Generator(SEED)
    with (
        etcd() as one,
        etcd() as other,
        closing(CorruptingSide(one)) as corrupting,
        closing(Side(other)) as reference,
    ):
        comparison = Comparison(corrupting, reference, SEED)
        for corrupt in (count_only_returned_keys, add_explicit_false, change_error_text):
            assert not (found := comparison.run(generator.sequence(100))), found
            corrupting.corrupt = corrupt
            assert comparison.run(generator.sequence(OPERATIONS)), corrupt.__name__
            corrupting.corrupt = unchanged
        assert not (found := watches.compare(comparison, generator)), found
        corrupting.corrupt = drop_prev_kv
        assert watches.compare(comparison, generator)


def test_shrinking_keeps_only_the_relevant_requests() -> None:
    requests = [Request(number, "", b"") for number in range(100)]
    left = shrink(requests, lambda rest: {3, 71} <= {request.number for request in rest})
    assert [request.number for request in left] == [3, 71]

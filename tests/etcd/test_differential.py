"""The gateway answers as etcd does; and the comparison that says so notices what differs."""
import os
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any

import pytest

from tests.etcd import watches
from tests.etcd.compare import Comparison, Side, comparing, shrunk
from tests.etcd.oracle import etcd, missing
from tests.etcd.requests import WRONG, Generator, Request
from tests.etcd.tested import gateway

OPERATIONS = 2000
SEED = 2026
pytestmark = pytest.mark.skipif(
    bool(missing()) and os.environ.get("DENGINE_CI") != "1", reason=missing())


@pytest.fixture(scope="module")
def comparison() -> Iterator[Comparison]:
    with gateway() as tested, etcd() as oracle, comparing(tested, oracle, SEED) as opened:
        yield opened


@pytest.fixture(scope="module")
def generator() -> Generator:
    return Generator(SEED)


@pytest.mark.long
def test_requests(comparison: Comparison, generator: Generator) -> None:
    assert not (found := comparison.run(generator.sequence(OPERATIONS))), found


def test_wrong_requests(comparison: Comparison, generator: Generator) -> None:
    """Each one, and not only the first that differs."""
    found = [comparison.step(generator.wrong(one)) for one in WRONG]
    assert not any(found), "\n".join(str(difference) for difference in found if difference)


def test_watches(comparison: Comparison, generator: Generator) -> None:
    assert not (found := watches.compare(comparison, generator)), found


def test_a_lease_that_ends(comparison: Comparison, generator: Generator) -> None:
    assert not (found := watches.compare_expiry(comparison, generator)), found


# ------------------------------------------------------------------------- the comparison itself
class Liar(Side):
    """Changes what its gateway said."""

    def __init__(self, port: int) -> None:
        super().__init__(port)
        self.lie: Callable[[dict[str, Any]], object] = truth

    def shared(self, value: Any) -> Any:
        result = super().shared(value)
        if isinstance(result, dict):
            self.lie(result)
        return result


def truth(part: dict[str, Any]) -> None:
    """No lie."""


def counts_what_it_shows(part: dict[str, Any]) -> None:
    if "more" in part:
        part["count"] = str(len(part["kvs"]))


def says_false(part: dict[str, Any]) -> None:
    if "responses" in part:
        part.setdefault("succeeded", False)


def has_another_word(part: dict[str, Any]) -> None:
    if part.get("code") == 5:
        part["error"] = part["message"] = "etcdserver: no such lease"


def forgets_what_was(part: dict[str, Any]) -> None:
    if "kv" in part:
        part.pop("prev_kv", None)


def test_the_comparison_notices_lies() -> None:
    """Two etcds that are told the same stay alike: only the lie differs."""
    generator = Generator(SEED)
    with (etcd() as one, etcd() as other, closing(Liar(one)) as liar,
          closing(Side(other)) as honest):
        comparison = Comparison(liar, honest, SEED)
        for lie in (counts_what_it_shows, says_false, has_another_word):
            assert not (found := comparison.run(generator.sequence(100))), found
            liar.lie = lie
            assert comparison.run(generator.sequence(OPERATIONS)), lie.__name__
            liar.lie = truth
        assert not (found := watches.compare(comparison, generator)), found
        liar.lie = forgets_what_was
        assert watches.compare(comparison, generator)


def test_a_sequence_shrinks_to_what_matters() -> None:
    requests = [Request(number, "", b"") for number in range(100)]
    left = shrunk(requests, lambda rest: {3, 71} <= {request.number for request in rest})
    assert [request.number for request in left] == [3, 71]

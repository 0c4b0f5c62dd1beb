"""Divides the slow tests between the default `.ci/run` and `.ci/run full`, by tests/sample.toml."""

import tomllib
from collections import defaultdict

import pytest

from tests.support.cluster import ROOT

KEPT = {
    f"tests/{file}::{test}": count
    for file, tests in tomllib.loads((ROOT / "tests/sample.toml").read_text()).items()
    for test, count in tests.items()
}


def outside_the_sample(items: list[pytest.Item]) -> set[pytest.Item]:
    """The cases that stay are evenly spaced, and include the last, such as the newest release."""
    cases = defaultdict(list)
    for item in items:
        cases[item.nodeid.partition("[")[0]].append(item)
    outside = set()
    for test in KEPT.keys() & cases.keys():
        each, count = cases[test][::-1], KEPT[test]
        outside |= set(each) - {each[i * len(each) // count] for i in range(count)}
    return outside

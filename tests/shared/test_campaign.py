"""The short forms of campaign.py, readers.py and fuzzer.py."""

import re

import pytest

from tests.campaigns.histories.history import Operation
from tests.campaigns.shared_store import COUNTER, violations
from tests.support.processes import child

pytestmark = pytest.mark.long


def test_short_campaign(strategy):
    output = succeeds("campaigns.shared_store", "--faults", 8, "--strategy", strategy)
    assert re.search(rb"^snapshots +[1-9]", output, re.MULTILINE)


@pytest.mark.parametrize(
    "arguments",
    [("shared.readers", "--faults", 12), ("shared.readers", "--faults", 6, "--cluster")],
    ids=len,
)
def test_readers_see_whole_batches(arguments):
    succeeds(*arguments)


def test_reader_survives_any_memory():
    succeeds("shared.fuzzer", "--rounds", 300)


def succeeds(name, *arguments):
    process = child(f"import sys, tests.{name} as it; sys.exit(it.main())", *arguments)
    output, errors = process.communicate()  # all of its waits are limited
    assert process.returncode == 0, (output, errors.decode())
    return output


def check(read="b", total=1, lost=False):
    events = [[1, "k", "a"], [2, "k", "b"]]
    events += [[2 + n, COUNTER, f"{n}"] for n in range(1, total + 1)]
    operations = [
        Operation(process=0, start=2 * i, end=2 * i + 1, outcome="ok", **fields)
        for i, fields in enumerate(
            [
                {"kind": "put", "key": "k", "value": "a", "revision": 1},
                {"kind": "put", "key": "k", "value": "b", "revision": 2},
                {"kind": "put", "key": COUNTER, "mod": total},
                {"kind": "get", "key": "k", "value": read},
            ]
        )
    ]
    return violations(
        operations, events, {b"k": b"a" if lost else b"b", COUNTER.encode(): b"%d" % total}
    )


def test_checks_detect_stale_reads_repeated_adds_and_lost_writes():
    assert check() == []
    assert len(check(read="a")) == 1
    assert check(total=2) == ["the counter is wrong"]
    assert check(lost=True) == ["the reopened store differs from the watch"]

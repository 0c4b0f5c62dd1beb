"""Recording and falsifying traces for the specification. `make spec` runs TLC itself."""

import random

import pytest

from tests.campaigns.spec.trace import Trace, record
from tests.campaigns.spec.traces import FALSIFIED, falsified, module

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def traces() -> list[Trace]:
    out = []
    for seed in range(1, 9):
        try:
            out.append(record(seed))
        except ValueError:  # its first election failed
            continue
    return out


def test_traces_cover_every_action_of_the_specification(traces: list[Trace]) -> None:
    actions = {event.action for trace in traces for event in trace.events}
    assert actions == {
        "Campaign",
        "Vote",
        "Hear",
        "Win",
        "Flush",
        "Propose",
        "Accept",
        "Commit",
        "Contact",
        "Kill",
        "Power",
        "Change",
        "Leave",
    }
    for trace in traces:
        longest = max(trace.logs, key=len)
        assert all(log == longest[: len(log)] for log in trace.logs), "logs must be prefixes"


def test_recording_is_deterministic(traces: list[Trace]) -> None:
    assert record(traces[0].seed) == traces[0]


def test_every_kind_of_falsified_trace_is_generated(traces: list[Trace]) -> None:
    lies = falsified(traces, random.Random(1))
    assert [name for name, *_ in lies] == [falsify.__name__ for falsify in FALSIFIED]
    assert all(lie.events not in [t.events for t in traces] for _, lie, _ in lies)
    text, config = module(lies[0][1])
    assert text.count("a |->") == len(lies[0][1].events)
    assert "Nodes = {1, 2, 3, 4, 5}" in config

"""The version of Python makes no difference to a state. See also campaigns/saved_states.py."""

import sys
from dataclasses import dataclass
from datetime import UTC, datetime
from hashlib import sha256
from pathlib import Path

import pytest

import dengine
from dengine._machines import digests, serialization
from dengine._machines.divergence import DivergenceDetector
from dengine._machines.runner import Runner
from dengine._machines.serialization import DIGEST, dumps, dumps_with_defaults, loads
from dengine._machines.state import SavedState
from dengine._machines.versions import DIGEST as DIGEST_KEY
from tests.machines.states import Frozen, Node, every_kind, state

SAVED = Path(__file__).with_name("saved")  # `every_kind`, as 0.10 has saved it on each Python


def save(**attributes):
    return dumps_with_defaults(attributes, {}, digests.digest_of)[0]


def test_hashes_never_change():
    hashes = b"".join(digests.hash_of(state(seed)) for seed in range(40))
    assert sha256(hashes).hexdigest()[:16] == "70de6502e806f987"
    assert [digests.hash_of(every_kind(each)).hex() for each in (False, True)] == [
        "5755d9509d075ffc",
        "dc319a2675972dc7",
    ]


@pytest.mark.parametrize("python", ["3.11", "3.12", "3.13", "3.14", "3.15"])
@pytest.mark.parametrize("cycle", ["", "-cycle"])
def test_state_that_0_10_has_saved(python, cycle):
    data = (SAVED / f"0.10-python{python}{cycle}.bin").read_bytes()
    expected = every_kind(bool(cycle))
    assert digests.hash_of(loads(data)) == digests.hash_of(expected)
    if sys.version.startswith(python):
        assert dumps(expected)[:DIGEST] == data[:DIGEST]


def test_different_data_has_different_hashes():
    values = [
        *(0, 0.0, False, None, "", b"", bytearray(), [], (), {}, set(), [[]], [[], []], [[[]]]),
        *(2**64, hex(2**64), "\ud800", "\ud801", {1: 2, 3: 4}, {3: 4, 1: 2}, {1: 3, 2: 4}),
        *({1, "a"}, {1, "b"}, Node(1), Node(2), Frozen(1), Path("a"), "a", int, str),
        *(datetime(2030, 1, 1, tzinfo=zone, fold=fold) for zone in (None, UTC) for fold in (0, 1)),
    ]
    assert len({digests.hash_of({"a": each}) for each in values}) == len(values)


def test_order_of_a_set_and_shared_objects_make_no_difference():
    first = save(a={0, 8, 16}, b={0, 8, None}, c=[[1]] * 2)
    assert first[:DIGEST] == save(c=[[1], [1]], b={None, 8, 0}, a={16, 8, 0})[:DIGEST]


def test_list_of_objects_that_form_a_long_chain():
    nodes = [Node(0)]
    for number in range(1, 1000):
        nodes.append(Node(number, nodes[-1]))
    loaded = loads(save(nodes=nodes))["nodes"]
    assert loaded[-1].parent is loaded[-2]


def test_what_cannot_be_loaded_is_not_saved():
    @dataclass
    class Local:
        pass

    object.__setattr__(frozen := Frozen(None), "value", frozen)
    deep = []
    for _ in range(100_000):
        deep = [deep]
    for value in (print, object(), type(None), Local(), frozen, {(object(),)}, deep):
        with pytest.raises(TypeError, match="the attribute a cannot be saved"):
            save(a=value)


def test_path_is_saved_under_its_public_name(monkeypatch):
    for kind in serialization.PATHS:
        monkeypatch.setattr(kind, "__module__", "pathlib._local")
    data = save(paths=[Path("a")] * 2)
    assert b"_local" not in data
    assert loads(data) == {"paths": [Path("a")] * 2}


class Seats(dengine.Machine):
    def __init__(self):
        self.taken = {1, 2}

    @dengine.command
    def take(self, seat: int) -> None:
        self.taken.add(seat)


class Extended(Seats):
    def save(self):
        return super().save() + b"more"

    def load(self, data):
        super().load(data)


def member(machine, *peers):
    """Return node 1 of a cluster. Each peer is the release that it runs."""
    runner = Runner({"seats": machine})
    runner.node, runner.peers = 1, lambda: [*range(2, 2 + len(peers))]
    own = runner.versions.announcement()
    old = {key: value for key, value in own.items() if not key.endswith(DIGEST_KEY)}
    for node, release in enumerate(("0.11", *peers), 1):
        if release:
            runner.record(node, old if release == "0.10" else own)
    return runner


@pytest.mark.parametrize("kind", [Seats, Extended])
@pytest.mark.parametrize("peer", ["0.11", None])
def test_another_pickle_makes_no_difference(monkeypatch, kind, peer):
    first = member(kind(), peer)
    expected = first.comparable(first.dump())
    monkeypatch.setattr(serialization, "PROTOCOL", 4)
    second = member(kind(), peer)
    assert second.versions.hashes != first.versions.hashes
    assert not second.versions.differing([first.versions.announcement()])
    second.versions.known = first.versions.known
    assert second.comparable(second.dump()) == expected


def test_state_is_hashed_as_in_0_10_while_a_member_runs_it():
    runner = member(machine := Seats(), "0.11", "0.10")
    compared = SavedState.decode(runner.comparable(runner.dump()))
    assert compared.machines == {"seats": serialization.digest_of(vars(machine), False)}
    assert not runner.versions.differing([runner.versions.known[3]])


def test_hashes_of_different_kinds_are_not_compared():
    detector = DivergenceDetector(runner := member(Seats(), "0.11", "0.10"), print)
    detector.compare(2, 10, detector.hash_of(runner.dump()))
    runner.peers = lambda: [2]
    detector.compare(1, 10, detector.hash_of(runner.dump()))
    assert not detector.differ_at(10)
    assert not runner.outvoted

"""A violated invariant stops the node, and is named.

The tests with a mutant run in a debug build with mutants, or after `make mutants`.
"""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from dengine.errors import InvariantError
from tests.campaigns.mutants import plant
from tests.core.bare_rafts import APPEND
from tests.sim.bare import BareRaft
from tests.support.builds import PLANTED, why_not


def test_the_error_names_the_invariant():
    raft = BareRaft(log=[1], term=1)
    raft.step(APPEND, 2, 1, index=1, index_term=1)
    with pytest.raises(InvariantError, match="invariant violated: a term has at most one leader"):
        raft.step(APPEND, 3, 1, index=1, index_term=1)


@pytest.mark.long
@pytest.mark.skipif(bool(why_not()) or not plant.is_planted(PLANTED), reason="needs `make mutants`")
@pytest.mark.parametrize(
    ("mutant", "rule"),
    [
        (6, "a node votes at most once in a term"),
        (19, "a node acknowledges only durable entries"),
        (39, "the hard state is written to slot N, and then to slot N"),  # in the flusher
    ],
)
def test_a_mutant_stops_its_node(mutant, rule):
    done = subprocess.run(
        [sys.executable, "-m", "tests.campaigns.mutants.seeds", "300"],
        env={
            **os.environ,
            "PYTHONPATH": str(PLANTED),
            "DENGINE_MUTANT": str(mutant),
            "DENGINE_INVARIANTS": "1",
        },
        cwd=PLANTED,
        capture_output=True,
        text=True,
        check=True,
    )
    assert f"invariant violated: {rule}" in done.stdout

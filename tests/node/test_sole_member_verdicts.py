"""Whether a node that is the only member in its log may serve."""

import pytest

from dengine._node.sole_member import Verdict, decide

CASES = {
    "an ordinary restart": ("has_served", Verdict.SERVE),
    "a restore while the old nodes are down": ("has_unique_id", Verdict.SERVE),
    "a restore beside the running cluster": ("has_unique_id foreign", Verdict.RIVALS),
    "its restart while that cluster is down": ("has_unique_id recorded awaited", Verdict.RIVALS),
    "its restart once the others are empty": ("has_unique_id recorded", Verdict.SERVE),
    "old nodes come back after it has served": ("has_served foreign", Verdict.BOTH_HAVE_SERVED),
    "the same after an earlier refusal": ("has_served foreign recorded", Verdict.RIVALS),
    "a copy from before the cluster grew": ("has_served grown has_unique_id", Verdict.OUTDATED),
    "the same, or another cluster with its ID": ("has_served grown", Verdict.RIVALS),
}


@pytest.mark.parametrize(("facts", "verdict"), CASES.values(), ids=CASES)
def test_verdict(facts, verdict):
    assert decide(**dict.fromkeys(facts.split(), True)) is verdict

"""When votes make the failure of a command final."""
from dengine._machines.base import ENCODER
from dengine._machines.verdicts import VOTE, Verdicts


def vote(verdicts, node, needed):
    """Record a vote against command 5, and return whether its failure is now final."""
    verdicts.take(VOTE, ENCODER.encode((node, [], [5], needed)))
    return 5 in verdicts.failed


def test_failure_is_final_when_all_needed_nodes_have_voted():
    verdicts = Verdicts(0)
    assert [vote(verdicts, node, [1, 2, 3]) for node in (1, 1, 2, 3)] == [False] * 3 + [True]


def test_later_vote_can_exclude_a_silent_node():
    verdicts = Verdicts(0)
    assert [vote(verdicts, 1, [1, 2, 3]), vote(verdicts, 2, [1, 2, 3]),
            vote(verdicts, 1, [1, 2])] == [False, False, True]


def test_success_confirmed_first_is_final():
    verdicts = Verdicts(0)
    vote(verdicts, 1, [1, 2])
    verdicts.confirmed = 5
    assert not vote(verdicts, 2, [1, 2])

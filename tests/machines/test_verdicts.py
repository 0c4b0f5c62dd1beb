"""Which records of outcomes count, and when the votes of cluster version 3 do."""

from dengine._machines.method import ENCODER
from dengine._machines.verdicts import OUTCOMES, VOTE, Verdicts


def record(verdicts, first, last, failed=()):
    verdicts.take(OUTCOMES, ENCODER.encode((first, last, [], failed)))
    return verdicts.confirmed, [*verdicts.failed]


def test_record_that_assumes_other_outcomes_does_not_count():
    verdicts = Verdicts(0)
    assert record(verdicts, 1, 1, [1]) == (1, [1])
    assert record(verdicts, 1, 3, [3]) == (1, [1])  # its node ran 2 and 3 after a success of 1
    assert record(verdicts, 2, 3, [2]) == (3, [1, 2])


def test_same_records_count_after_a_saved_state():
    for start in (0, 2, 3):
        verdicts = Verdicts(start)
        record(verdicts, 1, 2)
        record(verdicts, 1, 5, [4])
        assert record(verdicts, 3, 5, [5]) == (5, [5])


def vote(verdicts, node, needed):
    """Record a vote against command 5, and return whether its failure is now final."""
    verdicts.take(VOTE, ENCODER.encode((node, [], [5], needed)))
    return 5 in verdicts.failed


def test_failure_is_final_when_all_needed_nodes_have_voted():
    verdicts = Verdicts(0)
    assert [vote(verdicts, node, [1, 2, 3]) for node in (1, 1, 2, 3)] == [False] * 3 + [True]


def test_later_vote_can_exclude_a_silent_node():
    verdicts = Verdicts(0)
    assert [
        vote(verdicts, 1, [1, 2, 3]),
        vote(verdicts, 2, [1, 2, 3]),
        vote(verdicts, 1, [1, 2]),
    ] == [False, False, True]


def test_success_confirmed_first_is_final():
    verdicts = Verdicts(0)
    vote(verdicts, 1, [1, 2])
    verdicts.confirmed = 5
    assert not vote(verdicts, 2, [1, 2])

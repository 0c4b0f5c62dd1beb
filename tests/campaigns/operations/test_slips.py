"""The slips that cover a rule which protects data. `make operations` makes all of them."""

import pytest

from tests.campaigns.operations.slips.table import play

pytestmark = pytest.mark.long


def test_outdated_copy_stays_refused(tmp_path):
    play("replace_old_copy", tmp_path)


def test_clone_does_not_lock_out_the_member(tmp_path):
    play("move_twice", tmp_path)


def test_refused_restore_does_not_keep_the_serving_one_from_starting(tmp_path):
    play("restore_twice", tmp_path)


def test_restore_waits_until_each_recorded_peer_is_empty(tmp_path):
    play("restore_old_copy", tmp_path)


def test_node_that_has_served_records_no_refusal(tmp_path):
    play("restore_other_cluster", tmp_path)


def test_copy_from_before_the_growth_neither_rejoins_nor_starts(tmp_path):
    play("grow_old_copy", tmp_path)


def test_copy_from_before_the_growth_stops_when_it_is_dialled(tmp_path):
    play("grow_old_copy_first", tmp_path)


def test_rejoin_tells_apart_clusters_with_one_id(tmp_path):
    play("rejoin_other_cluster", tmp_path)


def test_removed_node_stops_at_every_start(tmp_path):
    play("remove_old_copy", tmp_path)


@pytest.mark.parametrize(
    "name", ["grow_other_cluster", "remove_other_cluster", "repair_wrong_node_twice"]
)
def test_command_explains_the_slip(tmp_path, name):
    play(name, tmp_path)

"""The procedures of the manual work alike on this version, and mixed with the previous release."""

import itertools
import shutil

import pytest

from tests.campaigns.operations.slips.site import ALL, Site
from tests.released import versions

pytestmark = pytest.mark.released(versions.PREVIOUS)

# The nodes that run the previous release. Nodes 1 and 5 lead.
OLD = {"this version": (), "old leader": (1, 5), "new leader": (2, 3, 4)}


@pytest.fixture(params=OLD)
def site(request, tmp_path):
    trees = dict.fromkeys(OLD[request.param], versions.OLD)
    with Site(tmp_path, trees) as site:
        yield site
        site.verify()


def test_first_start_in_any_order(site):
    for order in itertools.permutations(ALL):
        site.down(*ALL)
        site.written.clear()
        for i in order:
            shutil.rmtree(site.data(i), ignore_errors=True)
            site.up(i)
            site.wait_connected(i)
        site.write(*ALL)


def test_member_that_missed_several_changes_follows_a_leader_that_it_does_not_know(site):
    site.form()
    site.lead(1)
    site.down(3)
    site.add(4, 5)
    site.replace(2)
    site.lead(5)
    site.replace(1)
    site.up(3)


def test_replacing_and_adding_again(site):
    site.form()
    site.lead(1)
    site.replace(3)
    site.member("remove", 3)
    site.is_refused(3, "was removed", times=0)
    site.add(3)


def test_growing_a_store(site):
    site.local_store()
    site.grow()


def test_recover(site):
    site.form()
    site.write(1)
    site.down(*ALL)
    best, *others = site.survivors()
    site.recover(best)
    site.up(best)
    site.add(*others)


def test_restoring_on_machines_and_in_containers(site):
    site.form()
    for is_started_first in (False, True):
        file = site.backup()
        site.empty(*ALL)
        if is_started_first:
            site.up(*ALL)
            site.logs(1, "waits to join")
        site.run("restore", file, site.data(1))
        site.up(*set(ALL) - site.enabled)
        for i in (2, 3):
            site.member("add", i, site.address(i), "--promote")
        site.verify()


def test_restoring_copies_of_all_directories(site):
    site.form()
    site.down(*ALL)
    copies, written = {i: site.copy(i) for i in ALL}, list(site.written)
    site.form()
    for i, copy in copies.items():
        site.put_back(i, copy)
    site.written = written
    site.up(*ALL)

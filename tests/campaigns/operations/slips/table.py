"""The slips. Each makes one mistake, and then follows the advice that it gets.

Its docstring states the outcome. `site` is a running cluster, except when a store is to be grown.
`other` is a second one, with the same cluster ID and node IDs.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from pathlib import Path

from tests.campaigns.operations.slips.site import ALL, WAIT_S, Site
from tests.support.cluster import eventually

SLIPS: dict[str, Callable[..., None]] = {}
OUTDATED = "an outdated copy"
UNIDENTIFIED = "cannot identify; first check that address"


def slip(function: Callable[..., None]) -> Callable[..., None]:
    SLIPS[function.__name__] = function
    return function


def play(name: str, root: Path) -> None:
    """Make the slip, and check that each cluster ends healthy and with all its writes."""
    with Site(root / "site") as site, Site(root / "other") as other:
        sites = [site, other][: len(inspect.signature(SLIPS[name]).parameters)]
        for each in sites:
            each.local_store() if each is site and name.startswith("grow") else each.form()
        SLIPS[name](*sites)
        for each in sites:
            each.verify()


# -------------------------------------------------------------------------------------- members.md
@slip
def add_twice(site):
    """The second is refused."""
    site.add(4)
    site.member("add", 4, site.address(4), status=1, says="already a member")


@slip
def add_wrong_node(site):
    """A member's address is refused."""
    site.member("add", 4, site.address(2), status=1, says="already the address of node 2")
    site.add(4)


@slip
def add_old_copy(site):
    """Another member's copy does not start; it joins once emptied."""
    site.configure(4)
    site.put_back(4, site.old_copy(3))
    site.up(4)
    site.is_refused(4, "belongs to node 3, not to node 4")
    site.add(4)


@slip
def add_other_cluster(site, other):
    """Refused and undone; the other node keeps its data."""
    site.add(4)
    site.remove(3)
    for leader in (1, 4):  # with and without a namesake in the other cluster
        site.lead(leader)
        site.member("add", 3, other.address(3), "--promote", status=1, says=UNIDENTIFIED)
    site.add(3)


@slip
def add_and_forget(site):
    """A node of an earlier cluster is only logged."""
    site.add(4)
    site.write(4, 4, 4)  # so that its disk knows that it has joined
    site.down(4)
    site.empty(*ALL)
    for i in ALL:
        site.configure(i, join=False)
    site.written.clear()
    site.form()
    site.up(4)
    for i in ALL:
        site.logs(i, "may belong to another cluster")
    assert not site.exits
    site.add(4)


@slip
def remove_twice(site):
    """The second is refused."""
    site.add(4)
    site.remove(4)
    site.member("remove", 4, status=1, says="not a member")


@slip
def remove_wrong_node(site):
    """Refused if it costs the majority; otherwise the node is added again."""
    site.lead(1)
    site.down(3)
    site.member("remove", 2, "--timeout", 1, status=3, says="start the others first")
    site.up(3)
    site.remove(2)
    site.add(2)


@slip
def remove_old_copy(site):
    """A copy from before the removal stops at every start."""
    copy = site.old_copy(3)
    site.remove(3)
    site.put_back(3, copy)
    site.up(3)
    site.is_refused(3, "was removed")
    site.add(3)


@slip
def remove_other_cluster(site, other):
    """Commands refuse a --health that includes the other cluster's leader."""
    health = f"{other.ports(other.wait_leader())},{site.ports()}"
    assert "2 leaders" in site.run("status", "--health", health, says="different clusters")
    site.run("token", "list", "--health", health, status=2, says="different clusters")
    site.run("upgrade", "--health", health, status=2, says="different clusters")
    site.lead(2)
    site.down(3)
    health = f"{other.ports(other.wait_leader())},{site.ports(2, 3)}"
    site.run("member", "remove", 3, "--health", health, status=2, says="different clusters")
    site.member("remove", 3)
    site.add(3)


@slip
def remove_all_old_copy(site):
    """A copy from when it was the only member is refused, also without peers; then replaced."""
    site.remove(3)
    site.remove(2)
    copy = site.old_copy(1)
    site.add(2, 3)
    site.put_back(1, copy)
    site.up(1)
    site.is_refused(1, "dengine member replace 1", times=1)
    site.down(2, 3)
    site.is_refused(1, "was running", times=1)
    site.up(2, 3)
    site.replace(1)


@slip
def replace_twice(site):
    """The second is refused."""
    site.replace(3)
    site.member("replace", 3, status=1, says="running with its original directory")


@slip
def replace_wrong_node(site):
    """Refused; `status` names the right node."""
    site.lead(1)
    site.empty(3)
    site.up(3)
    site.wait_connected(3)
    site.member("replace", 2, "--timeout", 1, status=3, says="no majority")
    site.run("status", "--health", site.ports(), says="dengine member replace 3")
    site.member("replace", 3)


@slip
def replace_old_copy(site):
    """Refused at every start, also without peers; then replaced."""
    copy = site.old_copy(3)
    site.empty(3)
    site.up(3)
    site.wait_connected(3)  # the empty directory must not make the peers forget the real one
    site.put_back(3, copy)
    site.up(3)
    site.is_refused(3, OUTDATED, times=1)
    site.down(1, 2)
    site.is_refused(3, "dengine member replace 3")
    site.up(1, 2)
    site.replace(3)


@slip
def replace_other_cluster(site, other):
    """A foreign directory is refused by the command if it asks that node, or else by the leader."""
    site.put_back(3, other.old_copy(3))
    site.up(3)
    eventually("node 3 serves", lambda: site.health(3), WAIT_S)
    site.member("replace", 3, status=2, says="different clusters")
    site.run("member", "replace", 3, "--health", site.ports(1, 2), status=1, says="is not empty")
    site.replace(3)


@slip
def move_twice(site):
    """A clone beside the running member stops for good, and cannot rejoin."""
    with Site(site.root / "clone") as clone:
        clone.put_back(3, site.old_copy(3))
        for _ in range(5):  # it restarts out of reach, until it has the later start
            clone.start(3)
            clone.kill(3)
        clone.configure(3, addresses={i: site.address(i) for i in (1, 2)})
        clone.up(3)
        clone.logs(3, "stop the extra one")
        clone.is_refused(3, OUTDATED)
        clone.rejoin(3, site.ports(1, 2), status=3, says="leave it running")
    assert not site.exits
    site.old_copy(3)


@slip
def move_other_cluster(site, other):
    """A foreign address in initial_cluster is only logged."""
    site.down(1)
    site.configure(1, addresses={i: other.address(i) for i in (2, 3)})
    site.up(1)
    site.logs(1, "whether an address leads to another cluster")


@slip
def grow_twice(site):
    """Repeating the steps changes nothing."""
    site.grow()
    site.down(1)
    site.configure(1, [1], join=False)
    site.up(1)
    site.member("add", 2, site.address(2), status=1, says="already a member")


@slip
def grow_wrong_node(site):
    """Node 2 does not start on the store."""
    site.put_back(2, site.data(1))
    site.up(2)
    site.is_refused(2, "belongs to node 1, not to node 2")
    site.grow()


@slip
def grow_old_copy(site):
    """A copy of the store neither rejoins nor starts; then replaced."""
    copy = site.copy(1)
    site.grow()
    site.put_back(1, copy)
    site.rejoin(1, status=1, says="would lead a second cluster")
    site.up(1)
    site.is_refused(1, "need join = true", times=1)
    site.configure(1)
    site.is_refused(1, OUTDATED)
    site.down(2, 3)
    site.is_refused(1, OUTDATED)
    site.up(2, 3)
    site.replace(1)


@slip
def grow_old_copy_first(site):
    """If the copy starts first, it stops for good when a peer dials it."""
    copy = site.copy(1)
    site.grow()
    site.down(2, 3)
    site.put_back(1, copy)
    site.configure(1)
    site.up(1)
    site.wait_leader()
    site.up(2, 3)
    eventually("the copy stops", lambda: site.exits[1], WAIT_S)
    site.is_refused(1, OUTDATED)
    site.replace(1)


@slip
def grow_other_cluster(site, other):
    """Refused and undone."""
    site.up(1)
    site.member("add", 2, other.address(2), status=1, says=UNIDENTIFIED)
    site.add(2, 3)


# --------------------------------------------------------------------------------------- backup.md
@slip
def backup_twice(site):
    """The file is not overwritten."""
    site.run("backup", site.ports(), site.backup(), status=1, says="choose another file name")


@slip
def backup_wrong_node(site):
    """A node without a leader gives a backup only with --allow-stale."""
    site.down(1, 2)
    file = site.new_path()
    site.run("backup", site.ports(3), file, status=3, says="--allow-stale")
    site.run("backup", site.ports(3), file, "--allow-stale", says="may be stale")
    site.up(1, 2)


@slip
def backup_old_copy(site):
    """The directory of a stopped member is refused."""
    site.run("backup", site.old_copy(3), site.new_path(), status=1, says="belongs to node 3")


@slip
def backup_other_cluster(site, other):
    """Neither cluster is saved."""
    site.write(1)
    health = f"{other.ports(1)},{site.ports(2, 3)}"
    site.run("backup", health, site.new_path(), status=2, says="different clusters")


@slip
def restore_twice(site):
    """Restored on every node, only the first serves, also after a reboot."""
    file = site.backup()
    for i in ALL:
        site.restore(i, file)
    site.run("restore", file, site.data(1), status=1, says="not empty")
    site.up(1)
    site.write(1)
    for i in (2, 3):
        site.up(i)
        site.is_refused(i, "is running in another cluster", times=1)
    site.down(1)
    site.is_refused(2, "move this directory away", times=1)
    eventually("node 2 listens again", lambda: site.is_listening(2), WAIT_S)
    site.up(1)
    site.write(1)
    site.add(2, 3)


@slip
def restore_wrong_node(site):
    """On one member of a running cluster: refused, also without peers; then replaced."""
    file = site.backup()
    site.write(1)
    site.restore(1, file)
    site.run("upgrade", site.data(1))  # opening it as a local store is no serving
    site.up(1)
    site.is_refused(1, "dengine member replace 1", times=1)
    site.down(2, 3)
    site.is_refused(1, "was running in another cluster", times=1)
    site.up(2, 3)
    site.replace(1)


@slip
def restore_old_copy(site):
    """While others keep their old directories: refused until all of them are empty."""
    site.restore(1, site.backup())
    site.up(1)
    site.is_refused(1, "stop all other nodes", times=1)
    site.empty(2, 3)
    site.up(2)
    site.is_refused(1, f"node 3 at {site.address(3)} was running", times=1)
    site.up(3)
    site.write(1)
    del site.exits[1]
    site.add(2, 3)


@slip
def restore_forgotten_node(site):
    """Commands refuse to choose, and an empty node that met the old one stops nobody."""
    file = site.backup()
    site.down(3)
    site.empty(1, 2)
    site.restore(1, file)
    site.up(1)
    site.write(1)
    site.up(2, 3)
    site.logs(2, "this directory is empty")
    site.run("member", "list", "--health", site.ports(3, 2, 1), status=2, says="different clusters")
    site.down(1, 3)
    site.up(1)
    site.write(1)
    site.empty(2, 3)
    site.add(2, 3)


@slip
def restore_other_cluster(site, other):
    """Refused until the address is removed; once it has served, only while that responds."""
    file = site.backup()
    site.empty(*ALL)
    site.restore(1, file)
    for advice, members in (("remove them from", (1, 2)), ("keep both directories", ALL)):
        site.down(1)
        site.configure(1, addresses={3: other.address(3)})
        site.up(1)
        site.is_refused(1, advice, times=1)
        site.down(1)
        site.configure(1, members)
        site.up(1)
        site.write(1)
    site.add(2, 3)


# ------------------------------------------------------------------------------ troubleshooting.md
@slip
def recover_twice(site):
    """Of two recovered survivors, only the first serves."""
    site.down(*ALL)
    first, second, third = site.survivors()
    site.recover(first)
    site.recover(second)
    site.up(first)
    site.write(first)
    site.up(second)
    site.is_refused(second, "is running in another cluster")
    site.add(second, third)


@slip
def recover_wrong_node(site):
    """While the majority runs: refused; then replaced."""
    site.run("recover", site.data(1), site.new_path(), "--yes", status=1, says="stop it first")
    site.recover(1)
    site.up(1)
    site.is_refused(1, "dengine member replace 1", times=1)
    site.replace(1)


@slip
def recover_old_copy(site):
    """A refused copy can still be read, with a warning; the latest directory starts."""
    copy = site.old_copy(3)
    site.down(3)
    latest = site.copy(3)
    site.put_back(3, copy)
    site.up(3)
    site.is_refused(3, "put its latest directory back")
    site.down(3)
    site.run("recover", site.data(3), site.new_path(), "--yes", says=OUTDATED)
    site.put_back(3, latest)
    site.up(3)


@slip
def recover_other_cluster(site, other):
    """Adding a foreign node afterwards is refused and undone."""
    site.down(*ALL)
    best, second, third = site.survivors()
    site.recover(best)
    site.up(best)
    site.member("add", third, other.address(third), status=1, says=UNIDENTIFIED)
    site.add(second, third)


@slip
def rejoin_twice(site):
    """Harmless."""
    site.rejoin(3)
    site.rejoin(3)
    site.up(3)


@slip
def rejoin_wrong_node(site):
    """Another node's directory is refused, with or without `meta`."""
    site.down(3)
    own = site.copy(3)
    site.put_back(3, site.old_copy(2))
    site.rejoin(3, status=2, says="belongs to node 2")
    (site.data(3) / "meta").unlink()
    site.rejoin(3, status=1, says="does not know this directory as node 3")
    site.put_back(3, own)
    site.up(3)


@slip
def rejoin_old_copy(site):
    """Refused until it has rejoined; then it catches up."""
    site.put_back(3, site.old_copy(3))
    site.up(3)
    site.is_refused(3, "run `dengine rejoin`")
    site.rejoin(3)
    site.up(3)


@slip
def rejoin_other_cluster(site, other):
    """Refused, even if that cluster's node is down too."""
    other.down(3)
    for health in (other.ports(1, 2), f"{site.ports(1)},{other.ports(2)}"):
        site.rejoin(3, health, status=1, says="does not know this directory")
    site.rejoin(3)
    site.up(3)
    other.up(3)


@slip
def repair_wrong_node_twice(site):
    """A member with a damaged log is told to start, and fetches the entries."""
    site.write(3, 3, 3)
    site.down(3)
    for file in site.data(3).glob("log/*.seg"):
        file.write_bytes(file.read_bytes().replace(b"site/1", b"site/?"))
    assert "backup" not in site.run("check", site.data(3), status=1, says="from the leader")
    for _ in range(2):
        site.run("repair", site.data(3), "--yes", says="the node can start")
    site.up(3)


@slip
def repair_old_copy(site):
    """Does not lift the refusal; `check` advises `rejoin`."""
    site.put_back(3, site.old_copy(3))
    site.up(3)
    site.is_refused(3, OUTDATED)
    site.down(3)
    site.run("repair", site.data(3), "--yes", status=1, says=OUTDATED)
    site.run("check", site.data(3), status=2, says="dengine rejoin")
    site.rejoin(3)
    site.up(3)

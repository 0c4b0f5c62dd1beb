"""After a random history, each revision within reach equals a model, and `history` a watch."""

import random
from contextlib import ExitStack, contextmanager
from functools import partial

import pytest

import dengine
from dengine._node.past.reading import Archive, Past
from dengine.cli import past as sources
from dengine.errors import CompactedError
from tests.cli.invoke import dengine as cli
from tests.past.harness import changes, endpoints_of, exported, health_of, write_many
from tests.support.cluster import Cluster

WAIT_S = 30
END = b"the end"


class Model:
    """The changes that watches have seen, and the state after each revision."""

    def __init__(self):
        self.changes = []
        self.revision = 0

    def follow(self, db):
        """Take the changes so far. A node's history for watches does not outlast its process."""
        last = db.put(END, b"1")
        with db.watch(prefix=b"", since=self.revision, previous=True, timeout=WAIT_S) as watch:
            for event in watch:
                self.changes += [(x.revision, x.key, x.previous, x.value) for x in event.changes]
                if event.revision == last:
                    break
        self.revision = last

    def entries_at(self, revision):
        entries = {}
        for at, key, _, value in self.changes:
            if at <= revision:
                entries[key] = value, at
        return {key: entry for key, entry in entries.items() if entry[0] is not None}

    def compare(self, rng, opening, *where):
        """Check each revision of one source, and return the oldest that it has."""
        with opening() as past:
            reach = past.archives[0].reach
            for revision in range(reach, self.revision + 1):
                with dengine.store._readonly.ReadOnlyStore._in_past(past, revision, "") as store:
                    found = {k: ((x := store.entry(k)).value, x.mod_revision) for k in store}
                assert found == self.entries_at(revision), revision
            for revision in range(reach):
                with pytest.raises(CompactedError, match=f"the oldest revision is {reach}\\b"):
                    past.resolve(revision)
        assert changes("--since", reach, "--until", self.revision, *where) == [
            each for each in self.changes if each[0] > reach
        ]
        for _ in range(3):
            since, until = sorted(rng.randint(reach, self.revision) for _ in range(2))
            assert changes("a/", "--since", since, "--until", until, *where) == [
                each for each in self.changes if since < each[0] <= until and each[1][:2] == b"a/"
            ]
            assert exported("b/", "--at", until, *where) == {
                key: value for key, (value, _) in self.entries_at(until).items() if key[:2] == b"b/"
            }
        return reach


def write_around(backup, db, rng, model):
    with ExitStack() as leases:
        write_many(db, rng, leases, 30)
        backup()
        write_many(db, rng, leases, 30)
    model.follow(db)


@pytest.mark.parametrize("seed", range(4))
def test_directory(tmp_path, seed):
    rng, model, path = random.Random(seed), Model(), str(tmp_path / "db")

    @contextmanager
    def opening():
        with dengine.store._past.source_of(path) as source:
            yield Past([Archive(source)])

    for turn in range(4):
        is_shared = turn == seed
        with dengine.open(path, strategy="MemFirst", shared=is_shared) as db:
            write_around(db.snapshot, db, rng, model)
            if is_shared:
                assert model.compare(rng, opening, "--dir", path) == 0
    assert model.compare(rng, opening, "--dir", path) == 0
    cli("compact", "--dir", path, "--yes", status=0)
    assert model.compare(rng, opening, "--dir", path) == model.revision


def lose_the_end_of_the_log(cluster):
    """Make the leader append entries that are never committed, and that the next one replaces."""
    leader = cluster.wait_leader()
    followers = [i for i in cluster.nodes if i != leader]
    for i in followers:
        cluster.wait_caught_up(i)
    cluster.kill(*followers)
    for n in range(3):
        assert cluster.put(leader, f"a/{n}", "never committed", timeout=0.1).status != 200
    cluster.kill(leader)
    cluster.start(*followers)
    cluster.wait_leader()
    cluster.start(leader)


def fail_over(cluster):
    cluster.kill(leader := cluster.wait_leader())
    cluster.wait_leader()
    cluster.start(leader)


def restart_all(cluster):
    cluster.stop()
    cluster.start(*cluster.nodes)


def compact_one(cluster):
    cluster.wait_leader()
    cli("compact", "--yes", "--health", health_of(cluster, 1), status=0)


def compare_node(cluster, i, model, rng):
    """A snapshot that was still being written may move the reach; the comparison then restarts."""
    opening = partial(sources.opened, None, health_of(cluster, i), WAIT_S)

    def bases():
        with opening() as past:
            return past.archives[0].contents["bases"]

    cluster.wait_caught_up(i)
    while True:
        before = bases()
        try:
            return model.compare(rng, opening, "--health", health_of(cluster, i))
        except (AssertionError, dengine.errors.Error):
            if bases() == before:
                raise


@pytest.mark.long
@pytest.mark.parametrize("seed", range(6))
def test_cluster(tmp_path, seed):
    rng, model = random.Random(seed), Model()
    settings = {"raft.snapshot": {"entries": [60, 10**6][seed % 2], "keep_bytes": 0}}
    faults = [fail_over, restart_all, lose_the_end_of_the_log, compact_one]
    rng.shuffle(faults)
    with Cluster(tmp_path, settings=settings) as cluster:
        for fault in lambda _: None, *faults:
            fault(cluster)
            health = health_of(cluster, rng.choice([*cluster.nodes]))
            backup = partial(cli, "backup", health, tmp_path / f"{model.revision}.backup", status=0)
            with dengine.Client(endpoints_of(cluster), WAIT_S) as db:
                write_around(backup, db, rng, model)
        reaches = [compare_node(cluster, i, model, rng) for i in cluster.nodes]
    assert 0 < reaches[0] < model.revision - 20
    if seed % 2:  # no snapshot was due, so only `compact` has moved the reach
        assert reaches[1:] == [0, 0]

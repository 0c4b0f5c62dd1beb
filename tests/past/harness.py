"""Runs the commands that read the past, and reads what they print."""

import json
import random
from contextlib import ExitStack, suppress

from dengine.errors import ConflictError, RequestError
from tests.cli.invoke import dengine as cli

KEYS = [f"{prefix}/{n}".encode() for prefix in "ab" for n in range(6)]


def health_of(cluster, *ids):
    return ",".join(f"127.0.0.1:{cluster.nodes[i].health}" for i in ids or cluster.nodes)


def endpoints_of(cluster, scheme="http"):
    return ",".join(f"{scheme}://127.0.0.1:{node.http}" for node in cluster.nodes.values())


def changes(*arguments):
    """Return the revision, key, old value and new value of each line of `dengine history`."""
    lines = map(json.loads, cli("history", "--json", *arguments, status=0).stdout.splitlines())
    return [
        (
            x["revision"],
            *(x.get(name) and x[name].encode() for name in ("key", "previous", "value")),
        )
        for x in lines
    ]


def exported(*arguments):
    lines = map(json.loads, cli("export", *arguments, status=0).stdout.splitlines())
    return {x["key"].encode(): x["value"].encode() for x in lines}


def write_something(db, rng: random.Random, leases: ExitStack) -> None:
    """Make one write of a random kind, which may also fail or change nothing."""
    key, other = rng.sample(KEYS, 2)
    value = b"%d" % rng.randrange(1000)

    def batch():
        with db.batch() as writes:
            for each in rng.sample(KEYS, 4):
                if rng.random() < 0.3:
                    del writes[each]
                else:
                    writes[each] = value

    def move(transaction):
        transaction[other] = transaction.get(key, b"1")
        transaction.delete(key)

    def put_with_lease():
        lease = leases.enter_context(db.lease(600))
        db.put(key, value, lease=lease)
        db.put(other, value, lease=lease)

    def lock():
        with db.lock("a/lock"):
            pass

    writes = [
        *[lambda: db.put(key, value)] * 4,
        lambda: db.put(key, value, ttl=rng.choice([0.01, 0.05, 600])),
        lambda: db.put(key, value, if_revision=0),
        lambda: db.touch(key, rng.choice([None, 0.02, 600])),
        lambda: db.add(key, 2),
        lambda: db.delete(key),
        lambda: db.pop(key, None),
        lambda: db.delete_range(key[:2], limit=rng.choice([None, 2])),
        lambda: db.update({key: value, other: value}),
        lambda: db.transact(move),
        lambda: db.txn([{"key": key, "version": {">": 1}}], [{"delete": {"key": other}}]),
        leases.close,
        batch,
        put_with_lease,
        lock,
    ]
    with suppress(ConflictError, RequestError):
        rng.choice(writes)()


def write_many(db, rng: random.Random, leases: ExitStack, count: int) -> None:
    """Write at random, and then delete the keys that are about to expire."""
    for _ in range(count):
        write_something(db, rng, leases)
    for key in [*db]:
        if (item := db.item(key)) and item.remaining is not None and item.remaining < 1:
            db.delete(key)

"""A typical etcd3-py program: keys, ranges, transactions, leases, watches and locks.

    python -I ordinary.py PORT

This runs in the environment of that client. It checks each feature and prints the result.
"""

import sys
import threading
import uuid
from collections.abc import Callable

from etcd3 import Client
from etcd3.errors import ErrCompacted, ErrLeaseNotFound
from etcd3.models import EventEventType
from etcd3.stateful.lock import EtcdLockAcquireTimeout

NAME = f"ordinary/{uuid.uuid4().hex}"
WAIT_S = 10


def keys(client: Client) -> None:
    first = client.put(f"{NAME}/k", "1").header.revision
    kv = client.range(f"{NAME}/k").kvs[0]
    assert (kv.value, kv.create_revision, kv.mod_revision, kv.version) == (b"1", first, first, 1)
    again = client.put(f"{NAME}/k", "2", prev_kv=True)
    assert again.prev_kv.value == b"1"
    assert again.header.revision == first + 1, "revisions are dense"
    gone = client.delete_range(f"{NAME}/k", prev_kv=True)
    assert (gone.deleted, gone.prev_kvs[0].value) == (1, b"2")
    assert "kvs" not in client.range(f"{NAME}/k")


def ranges(client: Client) -> None:
    for i in range(10):
        client.put(f"{NAME}/r/{i}", str(i))
    found = client.range(f"{NAME}/r/", prefix=True, limit=3, sort_order="DESCEND")
    assert [kv.value for kv in found.kvs] == [b"9", b"8", b"7"]
    assert (found.count, found.more) == (10, True)
    counted = client.range(f"{NAME}/r/", prefix=True, count_only=True)
    assert counted.count == 10
    assert "kvs" not in counted
    client.put(f"{NAME}/r/0", "new")
    assert client.range(f"{NAME}/r/0", revision=found.header.revision).kvs[0].value == b"0"
    assert client.delete_range(f"{NAME}/r/", prefix=True).deleted == 10


def transactions(client: Client) -> None:
    key = f"{NAME}/t"
    for succeeds in (True, False):
        txn = client.Txn()
        txn.compare(txn.key(key).create == 0)
        txn.success(txn.put(key, "made"))
        txn.failure(txn.range(key))
        done = txn.commit()
        assert bool(done.succeeded if "succeeded" in done else False) == succeeds
    assert done.responses[0].response_range.kvs[0].value == b"made"


def leases(client: Client) -> None:
    with client.Lease(ttl=5) as lease:
        client.put(f"{NAME}/l", "held", lease=lease.ID)
        assert lease.time_to_live(keys=True).keys == [f"{NAME}/l".encode()]
        assert lease.alive()
    assert not lease.alive()
    assert "kvs" not in client.range(f"{NAME}/l")
    try:
        client.put(f"{NAME}/l", "late", lease=lease.ID)
    except ErrLeaseNotFound:
        return
    raise AssertionError("a put with a revoked lease succeeded")


def expiry(client: Client) -> None:
    short = client.Lease(ttl=2)
    short.grant()
    client.put(f"{NAME}/e", "short", lease=short.ID)
    gone = client.Watcher(key=f"{NAME}/e").watch_once(EventEventType.DELETE, timeout=WAIT_S)
    assert gone is not None, "a lease that is not renewed must expire"


def watches(client: Client) -> None:
    before = client.put(f"{NAME}/w/0", "0").header.revision
    for i in range(1, 5):
        client.put(f"{NAME}/w/{i}", str(i))
    watcher = client.Watcher(key=f"{NAME}/w/", prefix=True, start_revision=before, prev_kv=True)
    seen, complete = [], threading.Event()

    def see(event: object) -> None:
        seen.append((event.type, event.value, event.mod_revision - before))
        if len(seen) == 6:
            complete.set()

    watcher.onEvent(see)
    watcher.runDaemon()
    client.delete_range(f"{NAME}/w/0")
    assert complete.wait(WAIT_S), seen
    watcher.stop()
    assert seen == [
        *((EventEventType.PUT, str(i).encode(), i) for i in range(5)),
        (EventEventType.DELETE, None, 5),
    ]


def locks(client: Client) -> None:
    with client.Lock(f"{NAME}/lock", lock_ttl=5) as held:
        assert held.is_acquired
        try:
            client.Lock(f"{NAME}/lock", lock_ttl=5).acquire(timeout=1)
        except EtcdLockAcquireTimeout:
            pass
        else:
            raise AssertionError("the lock was acquired twice")
    with client.Lock(f"{NAME}/lock", lock_ttl=5) as held:
        assert held.is_acquired


def server_side_locks(client: Client) -> None:
    key = client.lock(f"{NAME}/named").key
    assert key.startswith(f"{NAME}/named/".encode())
    client.unlock(key)


def maintenance(client: Client) -> None:
    status = client.status()
    assert status.leader
    assert status.version
    assert client.member_list().members[0].clientURLs
    assert client.health() == "true"
    revision = client.put(f"{NAME}/u", "1").header.revision
    client.put(f"{NAME}/u", "2")
    client.compact(revision + 1)
    try:
        client.range(f"{NAME}/u", revision=revision)
    except ErrCompacted:
        return
    raise AssertionError("a compacted revision is still readable")


CHECKS: list[Callable[[Client], None]] = [
    keys,
    ranges,
    transactions,
    leases,
    expiry,
    watches,
    locks,
    server_side_locks,
    maintenance,
]


def main(port: int) -> int:
    client = Client("127.0.0.1", port)
    failed = 0
    for check in CHECKS:
        try:
            check(client)
            print(f"passed {check.__name__}", flush=True)
        except Exception as error:
            failed += 1
            print(f"FAILED {check.__name__}: {type(error).__name__}: {error}", flush=True)
    print(f"{len(CHECKS) - failed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main(int(sys.argv[1])))

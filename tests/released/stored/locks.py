"""A log of leases, locks, and the writes whose outcome depends on the cluster version."""

from contextlib import suppress

import dengine

DAY_S = 86_400
MIB = 1 << 20
HELD = []  # so that nothing is released before the process ends


def write(directory, release):
    store = dengine.open(directory, **({"count_downtime": True} if release >= (0, 3) else {}))
    HELD.extend([store.lease(DAY_S), store.lease(DAY_S)])
    HELD.extend(store.lock(name, ttl=DAY_S) for name in ("held", "put", "txn"))
    kept, revoked, held, *_ = [each.__enter__() for each in HELD]
    store.put("kept", "v", lease=kept)
    store.put("revoked", "v", lease=revoked)
    revoked.__exit__(None, None, None)
    store.put("fenced", "v", fence=held)
    with store.lock("released"):
        store.update({"q/1": "small", "q/2": bytes(MIB)})
    (put,), (txn,) = store.keys("put/"), store.keys("txn/")
    with suppress(dengine.errors.RequestError):  # only cluster version 2 lets this break a lock
        store.delete(put)
    for steps in (
        [{"delete": {"key": txn}}],
        [{"put": {"key": "p", "value": bytes(MIB)}}, *[{"get": {"key": "none"}}] * 17],
        [{"delete": {"key": "q/1"}}, *[{"items": {"prefix": "q/", "limit": 1}}] * 5000],
    ):  # it also estimates the results, too high for the second and too low for the third
        with suppress(dengine.errors.RequestError):
            store.txn(then=steps)
    return content(store)


def read(directory, release):
    with dengine.open(directory) as store:
        found = content(store)
        with suppress(TimeoutError), store.lock("held", timeout=0):
            raise AssertionError("the lock is free")
        return found


def content(store):
    items = {repr(key): store.item(key) for key in store}
    return {key: [len(item.value), item.mod_revision, item.lease] for key, item in items.items()}

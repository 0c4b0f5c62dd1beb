"""One use of each public feature, written for the async classes. `source` derives the blocking one.

A use has `db`, an open store or client, and `k`, a key that nothing else uses.
"""

DAY = "datetime.date.fromordinal(738000)"
FEATURES = {
    "open": "await db.put(k, 'v')",
    "get": "assert await db.get(k) is None",
    "entry": "await db.put(k, 'v'); assert (await db.entry(k)).value == b'v'",
    "item": "await db.put(k, 'v'); assert (await db.item(k)).value == b'v'",
    "put": "await db.put(k, 'v', ttl=60, if_revision=0)",
    "delete": "assert not await db.delete(k)",
    "items": "await db.put(k, 'v'); assert len([each async for each in db.items(k)]) == 1",
    "keys": "await db.put(k, 'v'); assert len([each async for each in db.keys(k)]) == 1",
    "values": "await db.put(k, 'v'); assert [each async for each in db.values(k)] == [b'v']",
    "count": "assert await db.count(k) == 0",
    "scan": "await db.put(k, 'v'); assert len((await db.scan(k)).items) == 1",
    "batch": "async with db.batch(if_revisions={k: 0}) as batch: batch[k] = 'v'",
    "add": "assert await db.add(k, 2) == 2",
    "delete_range": "await db.put(k, 'v'); assert await db.delete_range(k) == 1",
    "txn": "assert (await db.txn([{'key': k, 'exists': False}], [{'get': {'key': k}}])).succeeded",
    "transact": "async def f(t): t.put(k, await t.get(k, 'v'))\nawait db.transact(f)",
    "get_many": "await db.put(k, 'v'); assert await db.get_many([k]) == [b'v']",
    "touch": "await db.put(k, 'v'); assert await db.touch(k, 60)",
    "pop": "await db.put(k, 'v'); assert await db.pop(k) == b'v'",
    "setdefault": "assert await db.setdefault(k, 'v') == b'v'",
    "update": "await db.update({k: 'v'}); assert await db.get(k) == b'v'",
    "lease": "async with db.lease() as lease: await db.put(k, 'v', lease=lease)",
    "lock": "async with db.lock(k) as lock: await db.put(k + 'k', 'v', fence=lock)",
    "holder": "assert await db.holder(k) is None",
    "lead": "async def main(): return 7\nassert await db.lead(k, main) == 7",
    "once": "async def f(): return 7\nassert await db.once(k, f, int) == 7",
    "watch": "async with db.watch(k, timeout=60) as w: await db.put(k, 'v'); await anext(w)",
    "mirror": "async with db.mirror(k) as m: await m.wait(await db.put(k, 'v'), 60)",
    "machine": "assert await db.machine('days', Days).note(k) == 1",
    "typed": "view = db.typed(k, list[int]); await view.put('k', [1]); assert await view.get('k')",
    "typed range": "view = db.typed(k); await view.update(iter([('k', 1)])); await view.scan()",
    "typed transact": "async def f(t): t.add('k'); await t.get_many(['k']); await t.keys()\n"
    "await db.typed(k, int).transact(f)",
    "typed msgpack": "await db.typed(k, codec='msgpack').put('k', {'a': 1})",
    "typed pickle": "await db.typed(k, codec='pickle').put('k', {1})",
    "cache": "c = dengine.AsyncCache(db, k); await c.set('k', 1, ttl=60); await c.get('k')",
    "memoize": "async def f(day) -> int: return 7\n"
    f"assert await dengine.AsyncCache(db, k).memoize(ttl=60)(f)({DAY}) == 7",
    "error": "try: await db.put(k, 'v', if_revision=1)\nexcept dengine.errors.ConflictError: pass",
}
BLOCKING = {
    "popitem": "db[k] = 'v'; db.popitem()",
    "clear": "db[k] = 'v'; db.clear()",
}
STORES = {
    "snapshot": "db[k] = 'v'; db.snapshot()",
    "check": "db.check()",
    "revision": "db.revision",
}
ENGINES = {
    "get_eventual": "assert db.get_eventual(k) is None",
    "leadership": "changes = db.leadership(); await anext(changes); await changes.aclose()",
    "members": "assert len(await db.members()) == 1",
    "status": "db.status(), db.is_leader, db.is_open, db.leader",
    "wait_leader": "assert await db.wait_leader(60) == 1",
    "transfer": "try: await db.transfer()\nexcept dengine.errors.UnavailableError: pass",
    "change_members": "try: await db.change_members('remove', 9)\n"
    "except dengine.errors.RequestError: pass",
}
# For each class: how to open it, and its features.
CLASSES = {
    "Store": ("dengine.open(own, machines=machines)", FEATURES | BLOCKING | STORES),
    "SharedStore": ("dengine.connect(shared)", FEATURES | BLOCKING | STORES),
    "Client": ("dengine.connect(url)", FEATURES | BLOCKING),
    "Engine": ("dengine.Engine.open(own, machines=machines)", FEATURES | ENGINES),
    "SharedEngine": ("dengine.connect_async(shared)", FEATURES | ENGINES),
    "AsyncClient": ("dengine.connect_async(url)", FEATURES),
}
ASYNC = ("Engine", "SharedEngine", "AsyncClient")
TO_BLOCKING = {"await ": "", "async ": "", "Async": "", "anext": "next"}


def source(kind, feature):
    """Return the definition of `use(db, k)`."""
    body = CLASSES[kind][1][feature].replace("\n", "\n    ")
    code = f"async def use(db, k):\n    {body}"
    for old, new in () if kind in ASYNC else TO_BLOCKING.items():
        code = code.replace(old, new)
    return code

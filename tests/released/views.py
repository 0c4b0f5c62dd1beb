"""Calls of a typed view on `db`, for programs that run with the node of another release."""

VIEWS = """
view, numbers = db.typed("view/", int), {"%04d" % i: i for i in range(1500)}
db.update({"view//lock@%016x" % i: "like a lock" for i in range(150)})
view.update(numbers)
with db.lock("view/0000"):
    assert dict(view.items()) == numbers and len(view) == 1500 and view
    assert [*view.values(limit=2)] == [0, 1] and len([*view.keys(limit=1200)]) == 1200
    assert [*view.keys(limit=1, reverse=True)] == ["1499"] and not [*view.keys(limit=0)]
    if hasattr(view, "scan"):
        def change(t):
            t.add("0001", 5)
            t.touch("0002", 600)
            t.delete_range(start="0003")
            return t.get_many(["0001", "0003", "0000"]), [*t.keys(reverse=True)], t.entry("0000")

        values, keys, entry = view.transact(change)
        assert (values, keys) == ([6, None, 0], ["0002", "0001", "0000"])
        assert entry.mod_revision == view.entry("0000").mod_revision
        assert view.scan().items == [("0000", 0), ("0001", 6), ("0002", 2)]
        assert view.count(limit=2) == 2
        assert [*db.values("view/", limit=2, skip_locks=True)] == [b"0", b"6"]
"""

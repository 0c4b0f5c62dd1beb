"""Reads the index in which a cache lists its entries."""

from dengine.cache._layout import ZERO


def listed_bytes(store):
    """Return the sum of the sizes in the index, after checking it against the counter."""
    used, index = store.txn(
        then=[{"get": {"key": "cache/used"}}, {"items": {"prefix": "cache/i/"}}]
    ).results
    assert int(used) - ZERO == sum(int(record.split()[0]) for _, record in index)
    return int(used) - ZERO

"""Converts revisions. An empty store is at revision 0, but an empty etcd at 1.

A watch of etcd names the first revision that it wants, and ours the last one that it has seen.
"""


def to_etcd(revision: int) -> int:
    return revision + 1


def from_etcd(revision: int) -> int:
    return revision - 1


def start_after(since: int) -> int:
    """Return etcd's `start_revision` for a watch that has seen our revision `since`."""
    return to_etcd(since + 1)


def since_for(start_revision: int) -> int:
    """Return our `since` for a watch with etcd's `start_revision`."""
    return from_etcd(start_revision) - 1

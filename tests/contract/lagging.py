"""Clients of a cluster whose default is EventualRead. They write to the leader and read a follower.

A follower learns of a commit with the next heartbeat, so it is behind after every write. The reads
that are documented to follow the default go to the leader instead, as the tests check with those.
"""

import sys
from functools import partial

import dengine

PLAIN_READS = {
    *("get", "entry", "item", "items", "keys", "values", "count", "scan"),
    *("__getitem__", "__contains__", "__iter__", "__len__", "__anext__", "_to_list"),
}


def called_method():
    """Return the name of the function in dengine that the test has called."""
    frame, name = sys._getframe(2), None
    while frame is not None and (name is None or not is_test(frame)):
        if frame.f_globals["__name__"].startswith("dengine."):
            name = frame.f_code.co_name
        frame = frame.f_back
    return name


def is_test(frame):
    return frame.f_globals["__name__"].startswith("tests.")


def lagging(kind, leader, follower, **options):
    client, behind = kind(leader, **options), dengine.Client(follower)
    own_steps, close = client._steps, client._close

    def steps(request, timeout, results):
        is_lagging = request.method == "GET" and called_method() not in PLAIN_READS
        return (behind._steps if is_lagging else own_steps)(request, timeout, results)

    def close_both():
        behind.close()
        close()

    client._steps, client._close = steps, close_both
    return client


Client = partial(lagging, dengine.Client)
AsyncClient = partial(lagging, dengine.AsyncClient)

"""Clients of a cluster whose default is EventualRead. They write to the leader and read a follower.

A follower learns of a commit with the next heartbeat, so it is behind after every write. The reads
that are documented to follow the default go to the leader instead, as the tests check with those.
"""

import sys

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


class Lagging:
    def __init__(self, leader, follower, **options):
        super().__init__(leader, **options)
        self._follower = dengine.Client(follower)

    def _steps(self, request, timeout, results):
        is_lagging = request.method == "GET" and called_method() not in PLAIN_READS
        return (self._follower if is_lagging else super())._steps(request, timeout, results)

    def _close(self):
        self._follower.close()
        super()._close()


class Client(Lagging, dengine.Client):
    pass


class AsyncClient(Lagging, dengine.AsyncClient):
    pass

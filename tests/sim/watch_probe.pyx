"""A non-blocking watcher that is polled for events and counts its wake-ups."""
from dengine._core.node.driver cimport Driver
from dengine._core.store.watchers cimport Watcher


cdef class WatchProbe(Watcher):
    cdef readonly int woken

    def __init__(self, Driver driver not None, *, bytes key=None, bytes prefix=b"", bytes start=b"",
                 bytes end=b"", bint previous=True, since=None):
        self.begin(driver.core.watchers, key, prefix, start, end, previous, since)

    def look(self):
        """Return the next event, or None. Raise CompactedError if the history is gone."""
        event = self.take()
        while event is None and self.searching:
            event = self.take()
        return event

    def stand_by(self) -> bool:
        return self.wait()

    def close(self):
        self.end()

    @property
    def early(self) -> bool:
        """Whether the node has yet to reach the watcher's revision."""
        return self.is_ahead()

    @property
    def revision(self) -> int:
        return self.done

    cdef int wake(self) except -1:
        self.woken += 1
        return 0

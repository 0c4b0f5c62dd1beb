"""A non-blocking watcher that is polled for events and counts its wake-ups."""
from libc.string cimport memset

from dengine._core.node.driver cimport Driver
from dengine._core.store.command cimport PUT, Command
from dengine._core.store.state cimport change_one
from dengine._core.store.watchers cimport Watcher


def apply_put(Driver driver not None, bytes key not None, bytes value not None):
    """Change a key as a step does, but stop before the watchers are notified."""
    cdef Command c
    memset(&c, 0, sizeof(c))
    c.op = PUT
    c.key, c.key_size = key, <unsigned>len(key)
    c.value, c.value_size = value, <unsigned>len(value)
    change_one(driver.core.state, &c)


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

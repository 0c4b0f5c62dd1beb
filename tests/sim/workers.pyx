"""The state of a real node's worker threads, for `tests.support.background.settle`."""
from dengine._core.node.core cimport Core
from dengine._core.node.driver cimport Driver


def are_idle(Driver driver not None) -> bool:
    """Return whether no sync, segment or snapshot is under way."""
    cdef Core core = driver.core
    return (core.flusher.idle() and core.prealloc.allocator.idle()
            and core.prealloc.background.idle() and core.checkpoint.writer is None)

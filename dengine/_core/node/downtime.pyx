"""Lets the replicated clock of a single node catch up with the time for which it was closed."""
from libc.stdint cimport uint64_t

from dengine._core.node.core cimport Core
from dengine._core.node.driver cimport Driver


def clock_ms(Driver driver not None) -> int:
    return driver.core.machine.clock.now_ms


def resume(Driver driver not None, uint64_t now_ms) -> bool:
    cdef Core core = driver.core
    if core.alone:
        core.machine.clock.continuous = True
        core.machine.clock.since_us = core.io.now_us(core.io.ctx)
        core.machine.clock.since_ms = now_ms
        core.machine.clock.ticked_us = 0        # the next step appends a tick
    return core.alone


def is_expiring(Driver driver not None, uint64_t now_ms) -> bool:
    cdef Core core = driver.core
    if core.failed is not None or core.prealloc.full or core.machine.leases.count == 0:
        return False
    return core.machine.clock.now_ms < now_ms or core.machine.leases.due(now_ms) != NULL

"""Lets the replicated clock of a single node catch up with the time for which it was closed."""
from libc.stdint cimport int64_t, uint64_t
from posix.time cimport CLOCK_REALTIME, clock_gettime, timespec

from dengine._core.node.core cimport Core
from dengine._core.node.driver cimport Driver


def system_clocks(Driver driver not None) -> tuple:
    cdef timespec wall
    clock_gettime(CLOCK_REALTIME, &wall)
    return (<int64_t>wall.tv_sec * 1000 + wall.tv_nsec // 1000000,
            driver.core.io.now_us(driver.core.io.ctx) // 1000)


def is_new(Driver driver not None) -> bool:
    return driver.core.log.last == 0


def resume(Driver driver not None, uint64_t now_ms) -> None:
    cdef Core core = driver.core
    if core.single_node:
        core.state.clock.continuous = True
        core.state.clock.since_us = core.io.now_us(core.io.ctx)
        core.state.clock.since_ms = now_ms
        core.state.clock.ticked_us = 0          # the first tick is due at once


def clock_ms(Driver driver not None):
    cdef Core core = driver.core
    if not core.state.clock.continuous:
        return None
    return core.state.clock.stamp(core.io.now_us(core.io.ctx))


def set_wall_offset(Driver driver not None, int64_t offset_ms) -> None:
    driver.core.state.clock.wall_offset_ms = offset_ms

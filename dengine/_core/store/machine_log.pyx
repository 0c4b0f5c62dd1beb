"""The log of commands for user-defined state machines. See machine_log.pxd.

The node's thread appends to `commands` while the runner's thread reads it. Cython's slices hold a
pointer to the list's items while they allocate, which can start a collection and let the other
thread run. CPython's slices allow that, as long as the list only grows meanwhile.
"""
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.list cimport PyList_GetSlice, PyList_SetSlice
from libc.stdint cimport uint8_t, uint32_t
from libc.string cimport memcpy, memset

from dengine._core.base.fields cimport Reader, read_from, take_bytes, take_u32

from dengine.errors import FormatError


cdef class MachineLog:
    def __cinit__(self):
        self.state = b""
        self.commands = []

    cdef uint64_t add(self, const char *p, size_t n) except 0:
        self.commands.append(PyBytes_FromStringAndSize(p, n))
        self.size += n
        self.backlog_bytes += n
        self.count += 1
        return self.count

    cdef uint64_t add_settled(self, const char *p, size_t n) except 0:
        cdef size_t head = HEADER_SIZE + (<uint8_t>p[0] if n else 0)
        cdef bytes command
        if n < head or <uint8_t>p[head - 1] > KEEP_RESULT:
            return self.add(p, n)
        command = PyBytes_FromStringAndSize(NULL, n + 8)
        cdef char *to = PyBytes_AS_STRING(command)
        memcpy(to, p, head)
        to[head - 1] |= SETTLED
        memset(to + head, 0, 8)
        memcpy(to + head + 8, p + head, n - head)
        return self.add(to, n + 8)

    cdef PinnedMachineLog pin(self):
        cdef PinnedMachineLog pin = PinnedMachineLog.__new__(PinnedMachineLog)
        pin.state = self.state
        pin.commands = PyList_GetSlice(self.commands, 0, len(self.commands))
        return pin

    # ----------------------------------------------------------------------------- for the runner
    def take(self, size_t limit) -> list[bytes]:
        """Return the next commands, at most `limit`."""
        cdef uint64_t first = self.taken - self.state_number
        cdef uint64_t end = min(first + limit, self.released - self.state_number)
        cdef list found = PyList_GetSlice(self.commands, first, end)
        cdef bytes command
        for command in found:
            self.backlog_bytes -= PyBytes_GET_SIZE(command)
        self.taken += len(found)
        return found

    def replay(self) -> list[bytes]:
        """Return the commands after `state` that have already been taken."""
        return PyList_GetSlice(self.commands, 0, self.taken - self.state_number)

    def checkpoint(self, uint64_t number, bytes state not None) -> None:
        """Replace the commands up to `number`, which must have been taken, with `state`."""
        cdef Py_ssize_t i, n = number - self.state_number
        if not self.state_number <= number <= self.taken:
            raise ValueError(f"cannot checkpoint at command {number}; it must be from "
                             f"{self.state_number} to {self.taken}")
        for i in range(n):
            self.size -= PyBytes_GET_SIZE(self.commands[i])
        # No other thread can run between these three updates, so a snapshot sees all or none.
        self.state = state
        self.state_number = number
        PyList_SetSlice(self.commands, 0, n, ())


cdef class PinnedMachineLog:
    cdef bytes take_state(self, size_t limit):
        cdef bytes piece = self.state[self.at:self.at + limit]
        self.at += len(piece)
        return piece

    cdef bytes take_commands(self, size_t limit):
        cdef list parts = []
        cdef size_t size = 0
        cdef uint32_t n
        cdef bytes command
        while self.next < len(self.commands) and size < limit:
            command = self.commands[self.next]
            n = <uint32_t>PyBytes_GET_SIZE(command)
            parts.append(PyBytes_FromStringAndSize(<const char *>&n, sizeof(n)))
            parts.append(command)
            size += n + sizeof(n)
            self.next += 1
        return b"".join(parts)


cdef MachineLog decode_machine_log(uint64_t state_number, list state, list pieces):
    cdef MachineLog log = MachineLog()
    cdef bytes piece
    cdef const char *p
    cdef uint32_t n
    cdef Reader r
    for piece in pieces:                        # a command never spans pieces
        read_from(&r, PyBytes_AS_STRING(piece), PyBytes_GET_SIZE(piece))
        while r.at != r.end:
            n = take_u32(&r)
            p = take_bytes(&r, n)
            if r.bad:
                raise FormatError("the snapshot contains a truncated state machine command; use "
                                  "the dengine version that wrote it, or a later one")
            log.add(p, n)
    log.state = b"".join(state)
    log.state_number = log.taken = state_number
    log.count = log.released = state_number + len(log.commands)
    return log

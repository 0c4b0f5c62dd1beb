"""The inner loop of the state machine runner (dengine/_machines/runner.py).

Runs ordinary commands in sequence, and returns to the runner for anything else.
"""
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from libc.stdint cimport uint8_t, uint64_t
from libc.string cimport memchr, memcpy
from posix.time cimport CLOCK_MONOTONIC, clock_gettime, timespec

from dengine._core.calls.future cimport PendingFuture
from dengine._core.store.machine_log cimport HEADER_SIZE, KEEP_RESULT, SETTLED, MachineLog

from dengine._core.calls.future import run_callbacks
from dengine.errors import FormatError

cdef enum:
    SLOW_NS = 1000000000        # a command that takes longer is logged

SLOW_S = SLOW_NS / 1e9

cpdef enum StopReason:
    DONE = 0                    # no commands are left, or the time slice is over
    SPECIAL = 1                 # the runner must handle the command at this index
    FAILED = 2                  # the previous command raised `error`
    SLOW = 3                    # the previous command took more than a second
    COMPARE = 4                 # all nodes compare their states at this point

cdef frozenset IMMUTABLE_TYPES = frozenset((int, str, bytes, float, bool, type(None)))


cdef inline uint64_t now_ns() noexcept:
    cdef timespec t
    clock_gettime(CLOCK_MONOTONIC, &t)
    return <uint64_t>t.tv_sec * 1000000000 + t.tv_nsec


cdef size_t header_size(bytes command) except 0:
    """Return the offset of the command's arguments."""
    cdef const uint8_t *p = <const uint8_t *>PyBytes_AS_STRING(command)
    cdef size_t n = PyBytes_GET_SIZE(command), size = HEADER_SIZE + p[0]
    if n >= size and p[size - 1] <= KEEP_RESULT | SETTLED:
        size += 8 if p[size - 1] & SETTLED else 0
        if n >= size:
            return size
    raise FormatError("the log contains a state machine command in an unknown format; the node is "
                      "stopping with its data intact; restart it with a newer version of dengine")


cpdef object settled_number(bytes command):
    """Return the settled number in a command, or None if it predates cluster version 3."""
    cdef const uint8_t *p = <const uint8_t *>PyBytes_AS_STRING(command)
    cdef size_t size = header_size(command)
    cdef uint64_t number
    if size == <size_t>(HEADER_SIZE + p[0]):
        return None
    memcpy(&number, p + size - 8, 8)
    return number


cpdef bint is_internal(bytes command) noexcept:
    """A machine's name may begin with @ too, but the keys of its commands end with /VERSION."""
    cdef const uint8_t *p = <const uint8_t *>PyBytes_AS_STRING(command)
    return p[1] == c'@' and memchr(p + 1, c'/', p[0]) == NULL


def look_ahead(MachineLog log not None, verdicts) -> None:
    """Feed `verdicts` (_machines/verdicts.py) the commands that it has not read yet."""
    cdef uint64_t number = verdicts.read, confirmed = verdicts.confirmed
    cdef uint64_t released = log.released
    cdef bytes command
    while number < released:
        command = log.commands[number - log.state_number]
        number += 1
        settled = settled_number(command)
        confirmed = max(confirmed, number if settled is None else <uint64_t>settled)
        if is_internal(command):
            verdicts.read = number
            verdicts.confirmed = confirmed
            verdicts.take(command[1:1 + command[0]], command[header_size(command):])
            confirmed = verdicts.confirmed
    while confirmed < number and (is_internal(log.commands[confirmed - log.state_number])
                                  or confirmed + 1 in verdicts.failed):
        # Internal commands and those that are known to have failed need no confirmation.
        confirmed += 1
    verdicts.read = number
    verdicts.confirmed = confirmed


def is_only_success(MachineLog log not None, uint64_t read, bytes key not None) -> bool:
    """Return whether all that follows `read` is one record of outcomes, without any failure."""
    if log.released != read + 1 or read < log.state_number:
        return False
    cdef bytes command = log.commands[read - log.state_number]
    # The record ends with its lists of refused and failed commands. In MessagePack, 0x90 is an
    # empty list.
    return command[1:1 + command[0]] == key and command.endswith(b"\x90\x90")


def release(held, uint64_t settled, results, loop, deliver) -> None:
    """Pass the `held` results of the commands up to `settled` to their waiters in `results`."""
    cdef list finished = []
    while held and <uint64_t>held[0][0] <= settled:
        number, (value, ok) = held.popleft()
        waiter = results.pop(number, None)
        if ok and type(waiter) is PendingFuture and (<PendingFuture>waiter).loop_state.loop is loop:
            if (<PendingFuture>waiter).finish(value):
                finished.append(waiter)
        elif waiter is not None:
            deliver(waiter, value, ok)
    if finished:                                # wake all tasks with one loop handle
        loop.call_soon(run_callbacks, finished)


def pop_settled(dict results not None, uint64_t settled) -> list:
    """Remove and return the waiters of the commands up to `settled`.

    Other threads add and remove waiters. Unlike Python code, this holds the GIL throughout.
    """
    # Create both lists before the loop, since allocating one can start a garbage collection, whose
    # finalizers may release the GIL.
    cdef list numbers = [], waiters = []
    for number in results:
        if <uint64_t>number > settled:
            break
        numbers.append(number)
    for number in numbers:
        waiters.append(results.pop(number))
    return waiters


cdef class CommandContext:
    """The current state machine command and its deterministic inputs, the same on all nodes."""
    cdef public uint64_t number             # of the command
    cdef public uint64_t at_ms              # when it was proposed; never decreases
    cdef public uint64_t seed               # random seed stored with the command
    cdef public uint64_t unchecked_bytes    # bytes of commands since states were last compared
    cdef public uint64_t next_ms            # next comparison, unless `every_bytes` is reached first
    cdef public uint64_t every_bytes
    cdef public object rng                  # the command's random generator, created on first use
    cdef public object error
    cdef public bint running                # commands are being run, or the state saved or loaded
    cdef public bint stopped                # the runner has stopped running commands

    cpdef tuple enter(self, bytes command):
        """Make `command` current. Return (key, whether to keep its result, arguments)."""
        cdef const char *p = PyBytes_AS_STRING(command)
        cdef size_t n = PyBytes_GET_SIZE(command), head = header_size(command), k
        cdef uint64_t at_ms
        k = <uint8_t>p[0]
        memcpy(&at_ms, p + 1 + k, 8)
        memcpy(&self.seed, p + 9 + k, 8)
        self.at_ms = max(self.at_ms, at_ms)
        self.rng = None
        return p[1:1 + k], p[17 + k] & KEEP_RESULT != 0, p[head:n]

    def run(self, list commands not None, Py_ssize_t index, dict handlers not None, results, held,
            copy, on_command, dict failed not None, uint64_t until_ns) -> tuple[int, int]:
        """Run `commands` from `index` on, and return (next index, StopReason)."""
        cdef bytes command, key, args
        cdef bint keep_result
        cdef object handler, decode, value
        cdef uint64_t before = now_ns(), now
        cdef tuple found
        while index < len(commands):
            command = commands[index]
            key, keep_result, args = self.enter(command)
            found = handlers.get(key)
            if found is None or keep_result or (failed and self.number + 1 in failed):
                return index, SPECIAL
            handler, decode = found
            index += 1
            self.number += 1
            try:
                value = handler(*decode(args))
            except BaseException as error:
                self.error = error
                return index, FAILED
            if results and self.number in results and not is_internal(command):
                held.append((self.number, (value, True) if type(value) in IMMUTABLE_TYPES
                             else copy(value, True)))
            if on_command is not None:
                on_command(command)
            self.unchecked_bytes += PyBytes_GET_SIZE(command)
            if self.unchecked_bytes >= self.every_bytes or self.at_ms >= self.next_ms:
                return index, COMPARE
            now = now_ns()
            if now - before > SLOW_NS:
                return index, SLOW
            if now > until_ns:
                break
            before = now
        return index, DONE

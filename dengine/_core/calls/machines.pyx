"""Proposing commands for user-defined state machines, from Engine and Store.

This module reports the number that a command gets in the log. The runner (dengine/_machines)
executes it and reports its result. store/machine_log.pxd describes the encoding.
"""
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport uint64_t
from libc.string cimport memcpy
from posix.time cimport CLOCK_REALTIME, clock_gettime, timespec

from dengine._core.base.interfaces cimport OK, Outcome, unlikely
from dengine._core.calls.engine cimport AsyncCall, LocalEngine, NumberCall
from dengine._core.calls.store cimport Call, LocalStore
from dengine._core.node.driver cimport Driver
from dengine._core.store.command cimport (MACHINE_COMMAND, encode_in_session, encode_keyed,
                                          encode_machine_command)
from dengine._core.store.machine_log cimport HEADER_SIZE, SETTLED, MachineLog

from os import urandom

cdef uint64_t last_seed             # random seed of the most recent command


cdef class MachineCall(AsyncCall):
    cdef dict futures                           # command number -> future of its result

    cdef int done(self, const Outcome *outcome) except -1:
        cdef Driver driver = self.mailbox.driver
        if outcome.status == OK:                # the runner resolves the future
            self.futures[outcome.number] = self.future
            # The command may have run already, so notify the runner again to resolve the future.
            if unlikely(outcome.number <= driver.core.state.machine_log.released):
                driver.on_commands()
            return 0
        return AsyncCall.done(self, outcome)


cdef class QuietCall(AsyncCall):
    cdef int done(self, const Outcome *outcome) except -1:
        return 0 if outcome.status == OK else AsyncCall.done(self, outcome)


def propose(LocalEngine engine not None, dict results not None, bytes payload not None,
            timeout=None, bytes session=None):
    """Propose a command, and store the returned future in `results` under the command's number."""
    cdef MachineCall call = MachineCall.__new__(MachineCall)
    call.op = MACHINE_COMMAND
    call.futures = results
    call.command = encode_machine_command(payload)
    if session is not None:
        call.command = encode_in_session(call.command, len(call.command), session)
    return engine.begin(call, timeout)


def propose_once(LocalEngine engine not None, bytes payload not None, bytes digest=None,
                 timeout=None, bint in_session=False):
    """Propose a command, deduplicating retries by `digest`. The future resolves to its number.

    `digest` holds the hashes of an Idempotency-Key or, with `in_session`, a client session.
    """
    cdef NumberCall call = NumberCall.__new__(NumberCall)
    call.op = MACHINE_COMMAND
    call.command = encode_machine_command(payload)
    if in_session:
        call.command = encode_in_session(call.command, len(call.command), digest)
    elif digest is not None:
        call.command = encode_keyed(call.command, digest)
    return engine.begin(call, timeout)


def propose_quietly(LocalEngine engine not None, bytes payload not None):
    """Propose a command. The future resolves only if that fails, which saves waking its loop."""
    cdef QuietCall call = QuietCall.__new__(QuietCall)
    call.op = MACHINE_COMMAND
    call.command = encode_machine_command(payload)
    return engine.begin(call, None)


def propose_sync(LocalStore store not None, bytes payload not None) -> int:
    """Propose a command, wait until it is applied, and return its number."""
    cdef Call call = store.write(MACHINE_COMMAND, encode_machine_command(payload))
    return call.outcome.number


def build_command(bytes key not None, bytes args not None, bint keep_result=False,
                  uint64_t at_ms=0, uint64_t number=0, settled=None) -> bytes:
    """Encode a command. `at_ms` defaults to the current time, and `number` to a random seed."""
    global last_seed
    cdef size_t k = PyBytes_GET_SIZE(key), a = PyBytes_GET_SIZE(args)
    cdef size_t head = HEADER_SIZE + k + (0 if settled is None else 8)
    cdef bytes out = PyBytes_FromStringAndSize(NULL, head + a)
    cdef char *p = PyBytes_AS_STRING(out)
    cdef timespec now
    if k > 255:
        raise ValueError("machine and command names must not exceed 255 bytes together")
    if number == 0 and last_seed == 0:
        last_seed = int.from_bytes(urandom(8)) | 1
    last_seed ^= last_seed << 13    # xorshift suffices: it only seeds another generator
    last_seed ^= last_seed >> 7
    last_seed ^= last_seed << 17
    number = number or last_seed
    if at_ms == 0:
        clock_gettime(CLOCK_REALTIME, &now)
        at_ms = <uint64_t>now.tv_sec * 1000 + now.tv_nsec // 1000000
    p[0] = <char>k
    memcpy(p + 1, PyBytes_AS_STRING(key), k)
    memcpy(p + 1 + k, &at_ms, 8)
    memcpy(p + 9 + k, &number, 8)
    p[17 + k] = keep_result
    if settled is not None:
        p[17 + k] |= SETTLED
        number = settled
        memcpy(p + HEADER_SIZE + k, &number, 8)
    memcpy(p + head, PyBytes_AS_STRING(args), a)
    return out


def attach_runner(Driver driver not None, on_commands) -> None:
    """Register the runner. The driver calls `on_commands` when new commands are available."""
    global last_seed
    last_seed = 0                   # a forked process must not repeat its parent's seeds
    driver.core.state.has_runner = True
    driver.on_commands = on_commands


def stop_node(Driver driver not None, error) -> None:
    """Stop the node because its state machines cannot follow the other nodes. Thread-safe."""
    if driver.loop is None:
        driver.stop(error)
    else:
        driver.loop.call_soon_threadsafe(stop, driver, error)


def stop(Driver driver not None, error):
    driver.stop(error)


def get_machine_log(Driver driver not None) -> MachineLog:
    """Return the command log. The object is replaced when the node installs a leader's snapshot."""
    return driver.core.state.machine_log


def members(Driver driver not None) -> list[int]:
    """Return the IDs of all members."""
    cdef int i
    return [driver.core.members.id[i] for i in range(driver.core.members.count)
            if driver.core.members.flags[i]]

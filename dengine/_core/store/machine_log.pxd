# The log of user-defined state machines (dengine/_machines): their state as of one command, and all
# later commands. The core does not execute the commands and reads only their flags.
#
# A runner takes the commands in order, and periodically checkpoints the resulting state, which
# replaces them. A snapshot stores both the state and the commands, so it never waits for a runner.
#
# Commands are numbered from 1 in log order, identically on all nodes. Invariants (checked by
# tests): `commands` holds the numbers `state_number` + 1 to `count`, and
# `state_number` <= `taken` <= `released` <= `count`.
from libc.stdint cimport uint64_t

# Command layout: u8 key size, key, u64 time in ms, u64 random seed, u8 flags, [SETTLED: u64
# number], arguments. The key names the machine and its method.
cdef enum:
    HEADER_SIZE = 18                    # bytes, excluding key, settled number and arguments

cdef enum:                      # flags
    KEEP_RESULT = 1             # the result is kept for retries
    # From cluster version 3 on. The number is the last command whose outcome was final on the
    # proposing node: see dengine/_machines/verdicts.py.
    SETTLED = 2

cdef enum:
    MAX_BACKLOG_BYTES = 64 << 20        # applying pauses while the runner is this far behind


cdef class MachineLog:
    cdef readonly uint64_t count            # commands ever added
    cdef readonly uint64_t state_number     # the last command included in `state`
    cdef readonly bytes state               # the latest checkpoint; empty before the first
    cdef readonly uint64_t taken            # the last command that the runner has taken
    cdef readonly uint64_t released         # the last it may take; waiters up to here are known
    cdef readonly size_t size               # total bytes in `commands`
    cdef size_t backlog_bytes               # bytes that the runner has not taken yet
    cdef list commands

    # Append a command and return its number.
    cdef uint64_t add(self, const char *p, size_t n) except 0
    # Like `add`, from cluster version 3 on. Converts a command in the older format to SETTLED.
    cdef uint64_t add_settled(self, const char *p, size_t n) except 0
    cdef PinnedMachineLog pin(self)


cdef class PinnedMachineLog:
    # An immutable view of the state and commands, read in pieces from any thread.
    cdef bytes state
    cdef size_t at                          # bytes of `state` already returned
    cdef list commands
    cdef Py_ssize_t next

    cdef bytes take_state(self, size_t limit)           # empty at the end
    cdef bytes take_commands(self, size_t limit)        # empty at the end


# Rebuild the log from the pieces in a snapshot. Raises FormatError.
cdef MachineLog decode_machine_log(uint64_t state_number, list state, list pieces)

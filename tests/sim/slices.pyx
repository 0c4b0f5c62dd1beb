"""A Python wrapper that applies commands to the state machine in batches, as the driver does."""
from libc.stdint cimport uint64_t

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE

from dengine._core.base.fields cimport padded
from dengine._core.base.interfaces cimport RECORD_HEADER
from dengine._core.disk.record cimport ENTRY_COMMAND, record_encode
from dengine._core.store.command cimport encode_delete, encode_delete_if, encode_put, encode_put_if
from dengine._core.store.kv cimport KV, Lookup
from dengine._core.store.results cimport Results
from dengine._core.store.state cimport ReplicatedState
from dengine._core.store.versions cimport LIVE_VERSION
from dengine._core.store.writes cimport Writes


cdef class Slices:
    """A store whose hash has a fixed seed."""
    cdef ReplicatedState state
    cdef Results results
    cdef readonly KV kv

    def __init__(self):
        self.kv = KV()
        self.kv.seed[0], self.kv.seed[1] = 1, 2
        self.state = ReplicatedState(self.kv, Writes(1, 1, 1, 0, True))
        self.state.cluster_version = LIVE_VERSION
        self.results = Results()

    def apply(self, commands, bint at_once=True):
        """Apply encoded commands as one contiguous batch of entries, or one by one."""
        cdef bytearray records = bytearray(
            sum(padded(RECORD_HEADER + len(command)) for command in commands))
        cdef bytes command
        cdef char *at = records
        cdef const char *first = at
        cdef uint64_t index = self.state.applied
        for command in commands:
            index += 1
            record_encode(at, 1, index, ENTRY_COMMAND, PyBytes_AS_STRING(command),
                          PyBytes_GET_SIZE(command), 0)
            if not at_once:
                self.state.apply(at, self.results)
            at += padded(RECORD_HEADER + PyBytes_GET_SIZE(command))
        if at_once:
            self.state.apply_all(first, len(commands), 1 << 30, self.results)

    @property
    def applied(self) -> int:
        return self.state.applied

    def hash_of(self, bytes key not None) -> int:
        cdef Lookup place
        self.kv.seek(key, len(key), &place)
        return place.hash


def put(bytes key, bytes value) -> bytes:
    return encode_put(key, value)


def put_if(bytes key, bytes value, uint64_t revision) -> bytes:
    return encode_put_if(key, value, 0, revision)


def delete(bytes key) -> bytes:
    return encode_delete(key)


def delete_if(bytes key, uint64_t revision) -> bytes:
    return encode_delete_if(key, 0, revision)

"""Python wrappers for the snapshot writer and reader, on a simulated or real disk."""
from libc.stdint cimport uint64_t
from libc.string cimport memset

from dengine._core.base.interfaces cimport MAX_KEY, MAX_VALUE, Io, Item
from dengine._core.base.kernel cimport kernel
from dengine._core.snapshot.file cimport (SNAPSHOT_ENGINE, SNAPSHOT_SYNC, SnapshotHeader,
                                          SnapshotReader, SnapshotWriter, remove)
from dengine._core.snapshot.items cimport SNAPSHOT_FRAME, SNAPSHOT_FRAME_MAX
from dengine._core.store.kv cimport KV
from dengine._core.store.tree cimport Cursor, tree_next, tree_seek
from tests.sim.disk cimport Disk
from tests.sim.leases cimport Table

LIMITS = {"key": MAX_KEY, "value": MAX_VALUE, "engine": SNAPSHOT_ENGINE, "frame": SNAPSHOT_FRAME,
          "frame_max": SNAPSHOT_FRAME_MAX, "sync": SNAPSHOT_SYNC}


cdef const Io *io_of(Disk disk) noexcept:
    return kernel() if disk is None else &disk.io


cdef class WriterBench:
    """A SnapshotWriter for the current contents of `kv`. It uses real files if `disk` is None."""
    cdef Disk disk
    cdef SnapshotWriter writer

    def __init__(self, Disk disk, str directory, KV kv not None, bytes engine not None=b"", *,
                 uint64_t index=5, uint64_t term=2, uint64_t crc=3, uint64_t cluster=7,
                 uint64_t incarnation=9, Table leases=None):
        cdef SnapshotHeader h
        memset(&h, 0xFF, sizeof(h))             # the writer must set the remaining fields
        h.cluster = cluster
        h.incarnation = incarnation
        h.index = index
        h.term = term
        h.last_crc = crc
        self.disk = disk
        self.writer = SnapshotWriter()
        self.writer.open(io_of(disk), directory.encode(), &h, engine, None, kv.pin())
        if leases is not None:
            self.writer.leases = leases.leases.pin()

    def step(self) -> bool:
        return self.writer.step()

    def run(self) -> int:
        """Write the whole snapshot, and return the number of steps."""
        cdef int steps = 1
        while self.writer.step():
            steps += 1
        return steps

    def close(self):
        self.writer.close()


cdef class ReaderBench:
    """A SnapshotReader that verifies a file, or loads it into a new store."""
    cdef Disk disk
    cdef SnapshotReader reader

    def __init__(self, Disk disk, str path, KV into=None):
        self.disk = disk
        self.reader = SnapshotReader()
        self.reader.open(io_of(disk), path.encode(), into)

    def step(self) -> bool:
        return self.reader.step()

    def run(self) -> bytes:
        """Read the whole file and close it. Return its engine section if it was loaded."""
        try:
            while self.reader.step():
                pass
        finally:
            self.reader.close()
        return self.reader.engine

    def close(self):
        self.reader.close()

    @property
    def header(self) -> dict[str, int]:
        h = self.reader.header
        return {"cluster": h.cluster, "incarnation": h.incarnation, "index": h.index,
                "term": h.term, "crc": h.last_crc, "revision": h.revision, "keys": h.keys,
                "engine_bytes": h.engine_bytes}


def remove_names(Disk disk, str directory, list names):
    remove(io_of(disk), directory.encode(), names)


def put(KV kv not None, bytes key, bytes value, uint64_t lease):
    kv.put(key, len(key), value, len(value), lease)


def entries(KV kv not None) -> list[tuple]:
    """(key, value, create_revision, mod_revision, version, lease) in key order."""
    cdef Cursor at
    cdef const Item *item = tree_seek(kv.root, &at, b"", 0)
    found = []
    while item != NULL:
        found.append((item.data[:item.key_size],
                      item.data[item.key_size:item.key_size + item.value_size],
                      item.create_revision, item.mod_revision, item.version, item.lease))
        item = tree_next(&at)
    return found

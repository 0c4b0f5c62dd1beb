"""Many changes that become one command. See batch.pxd.

It decides what is taken, and when. Who writes the command and waits for it is its owner's.
"""
from cpython.bytes cimport (PyBytes_AS_STRING, PyBytes_CheckExact, PyBytes_FromStringAndSize,
                            PyBytes_GET_SIZE)
from cpython.unicode cimport PyUnicode_CheckExact
from libc.string cimport memcpy, memset

from dengine._core.base.interfaces cimport LEVEL2_COMMAND, LEVEL2_VALUE, MAX_BATCH, likely, unlikely
from dengine._core.base.fields cimport Writer
from dengine._core.store.command cimport (BATCH, COMMAND_HEADER, DELETE, MAX_CHANGES, PUT, Change,
                                          bytes_of, check_size, give_change)

from dengine.errors import BatchFullError

cdef extern from "Python.h":
    const char *PyUnicode_AsUTF8AndSize(object text, Py_ssize_t *size) except NULL

cdef enum:
    FIRST = 32 << 10            # bytes of the buffer; doubled as it fills
    COUNT = COMMAND_HEADER      # where the number of changes stands


cdef class Changes:
    def __setitem__(self, key, value):
        self.add(PUT, key, value)

    def __delitem__(self, key):
        self.add(DELETE, key, b"")

    def __len__(self):
        return self.count

    cdef int begin(self) except -1:
        if self.stage != MADE:
            raise RuntimeError("a batch is written once, at the end of its `with`: nothing was "
                               "written now; make another one with batch()")
        self.stage = OPEN
        return 0

    cdef bytes end(self):
        cdef bytes command = self.command
        self.stage = OVER
        self.command = None
        if command is None:
            return None
        memcpy(PyBytes_AS_STRING(command) + COUNT, &self.count, sizeof(self.count))
        return command[:self.used]

    cdef int add(self, uint8_t op, object key, object value) except -1:
        cdef Py_ssize_t key_size, value_size
        cdef const char *k
        cdef const char *v
        cdef size_t n
        cdef Writer w
        key = plain(key)
        value = plain(value)
        k = span(key, &key_size)
        v = span(value, &value_size)
        check_size(key_size, value_size)
        if unlikely(self.stage != OPEN):        # looked at last: what made bytes may have ended it
            raise RuntimeError("a batch takes changes inside its `with` only: this one was not "
                               "written; make another batch for it")
        n = sizeof(Change) + key_size + value_size
        # Below level 3 a batch ends at 1 MiB, unless one of its values needs that level anyway.
        self.reserve(n, self.large or value_size > LEVEL2_VALUE)
        w.at = <uint8_t *>PyBytes_AS_STRING(self.command) + self.used
        w.end = w.at + n
        give_change(&w, op, k, key_size, v, value_size)
        self.used += n
        self.count += 1
        return 0

    cdef int reserve(self, size_t n, bint large) except -1:
        """Room for n more bytes."""
        cdef size_t needed = n + (self.used if self.count else COUNT + sizeof(self.count))
        cdef size_t size, limit = MAX_BATCH if large else LEVEL2_COMMAND
        cdef bytes wider
        if likely(self.count and needed <= <size_t>PyBytes_GET_SIZE(self.command)
                  and self.count < MAX_CHANGES and large == self.large):
            return 0
        if needed > limit or self.count == MAX_CHANGES:
            raise BatchFullError(
                f"the batch is full, {self.count} changes in {self.used} bytes (limits: "
                f"{MAX_CHANGES}, {limit}): this one was not added; write the batch as it is "
                "and begin another" + ("" if large else "; `dengine upgrade` raises the limit"))
        size = min(max(2 * needed, <size_t>FIRST), limit)
        wider = PyBytes_FromStringAndSize(NULL, size)
        self.large = large
        if self.count:
            memcpy(PyBytes_AS_STRING(wider), PyBytes_AS_STRING(self.command), self.used)
        else:
            self.used = needed - n
            memset(PyBytes_AS_STRING(wider), 0, self.used)
            PyBytes_AS_STRING(wider)[0] = BATCH
        self.command = wider
        return 0


cdef inline object plain(object x):
    """What `span` takes."""
    return x if likely(PyBytes_CheckExact(x) or PyUnicode_CheckExact(x)) else bytes_of(x)


cdef inline const char *span(object x, Py_ssize_t *size) except NULL:
    """Borrowed from bytes, or from a str, which keeps its UTF-8."""
    if likely(PyBytes_CheckExact(x)):
        size[0] = PyBytes_GET_SIZE(x)
        return PyBytes_AS_STRING(x)
    return PyUnicode_AsUTF8AndSize(x, size)

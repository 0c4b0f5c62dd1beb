"""Collects the changes of a batch into one command. See batch.pxd.

The subclasses in calls/ submit the command and wait for it.
"""
from cpython.bytes cimport (PyBytes_AS_STRING, PyBytes_CheckExact, PyBytes_FromStringAndSize,
                            PyBytes_GET_SIZE)
from cpython.unicode cimport PyUnicode_AsUTF8AndSize, PyUnicode_CheckExact
from libc.string cimport memcpy, memset

from dengine._core.base.fields cimport Writer
from dengine._core.base.interfaces cimport MAX_BATCH, likely, unlikely
from dengine._core.store.command cimport (BATCH, COMMAND_HEADER, DELETE, MAX_CHANGES, PUT, Change,
                                          bytes_of, check_size, put_change)

from dengine.errors import BatchFullError

cdef enum:
    INITIAL_SIZE = 32 << 10             # bytes; the buffer doubles as it fills
    COUNT_OFFSET = COMMAND_HEADER       # offset of the number of changes


cdef class Changes:
    def __setitem__(self, key, value):
        self.add(PUT, key, value)

    def __delitem__(self, key):
        self.add(DELETE, key, b"")

    def __len__(self):
        return self.count

    cdef int begin(self) except -1:
        if self.stage != CREATED:
            raise RuntimeError("a batch can be used only once; create another with batch()")
        self.stage = OPEN
        return 0

    cdef bytes end(self):
        cdef bytes command = self.command
        self.stage = CLOSED
        self.command = None
        if command is None:
            return None
        memcpy(PyBytes_AS_STRING(command) + COUNT_OFFSET, &self.count, sizeof(self.count))
        return command[:self.used]

    cdef int add(self, uint8_t op, object key, object value) except -1:
        cdef Py_ssize_t key_size, value_size
        cdef const char *k
        cdef const char *v
        cdef size_t n
        cdef Writer w
        key = normalize(key)
        value = normalize(value)
        k = borrow_bytes(key, &key_size)
        v = borrow_bytes(value, &value_size)
        check_size(key_size, value_size)
        # The stage is checked last, because converting the arguments can run Python code that
        # closes the batch.
        if unlikely(self.stage != OPEN):
            raise RuntimeError("a batch accepts changes only inside its `with` block")
        n = sizeof(Change) + key_size + value_size
        if unlikely(self.count == 0 or self.count == MAX_CHANGES
                    or self.used + n > <size_t>PyBytes_GET_SIZE(self.command)):
            self.reserve(n)
        w.at = <uint8_t *>PyBytes_AS_STRING(self.command) + self.used
        w.end = w.at + n
        put_change(&w, op, k, key_size, v, value_size)
        self.used += n
        self.count += 1
        return 0

    cdef int reserve(self, size_t n) except -1:
        """Grow the buffer for `n` more bytes. Raise BatchFullError at the limits."""
        cdef size_t needed = n + (self.used if self.count else COUNT_OFFSET + sizeof(self.count))
        cdef size_t size
        cdef bytes grown
        if needed > MAX_BATCH or self.count == MAX_CHANGES:
            raise BatchFullError(
                f"the batch is full with {self.count} changes in {self.used} bytes (limits: "
                f"{MAX_CHANGES}, {MAX_BATCH}), so this change was not added; write the batch and "
                "start another")
        size = min(max(2 * needed, <size_t>INITIAL_SIZE), <size_t>MAX_BATCH)
        grown = PyBytes_FromStringAndSize(NULL, size)
        if self.count:
            memcpy(PyBytes_AS_STRING(grown), PyBytes_AS_STRING(self.command), self.used)
        else:
            self.used = needed - n
            memset(PyBytes_AS_STRING(grown), 0, self.used)
            PyBytes_AS_STRING(grown)[0] = BATCH
        self.command = grown
        return 0


cdef inline object normalize(object x):
    """Return `x` as an exact bytes or str, which `borrow_bytes` accepts."""
    return x if likely(PyBytes_CheckExact(x) or PyUnicode_CheckExact(x)) else bytes_of(x)


cdef inline const char *borrow_bytes(object x, Py_ssize_t *size) except NULL:
    """Return a pointer borrowed from a bytes object, or from the cached UTF-8 of a str."""
    if likely(PyBytes_CheckExact(x)):
        size[0] = PyBytes_GET_SIZE(x)
        return PyBytes_AS_STRING(x)
    return PyUnicode_AsUTF8AndSize(x, size)

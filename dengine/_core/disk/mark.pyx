"""Renews the mark of a directory's holder. See dengine/_node/holder_mark.py.

A step renews it too if a pause has made it old, so this runs no Python code and keeps the GIL.
"""
from os import fsencode

from libc.errno cimport ENOENT
from libc.stdint cimport uint64_t

from dengine._core.base.interfaces cimport O_CLOEXEC, O_NOFOLLOW, O_RDONLY, O_RDWR, Io, iovec
from dengine._core.base.kernel cimport kernel_at


cdef class Mark:
    cdef const Io *io
    cdef bytes path
    cdef uint64_t valid_us                  # no opener takes over this soon after a renewal
    cdef uint64_t until_us
    cdef uint64_t written
    cdef uint64_t next
    cdef object error                       # raised once it is lost
    cdef bint is_lost
    cdef int spare                          # a descriptor that is given up for each renewal

    def __init__(self, files, str name not None, uint64_t first, double valid_s, error):
        self.io = kernel_at(files)
        self.path = fsencode(f"{files.path}/{name}")
        self.written = first
        self.next = first + 1
        self.valid_us = <uint64_t>(valid_s * 1e6)
        self.error = error
        self.reserve()

    cdef void reserve(self) noexcept:
        self.spare = self.io.open(self.io.ctx, b"/dev/null", O_RDONLY | O_CLOEXEC, 0)

    cpdef void close(self) noexcept:
        if self.spare >= 0:
            self.io.close(self.io.ctx, self.spare)
        self.spare = -1

    def check(self):
        if self.io.now_us(self.io.ctx) > self.until_us and not self.renew():
            raise self.error

    cpdef bint renew(self) noexcept:
        """Open the file each time, so that no cache hides a change."""
        cdef const Io *io = self.io
        cdef uint64_t found = 0
        cdef iovec part = iovec(&self.next, sizeof(self.next))
        cdef uint64_t now_us = io.now_us(io.ctx)
        cdef bint is_renewed = False
        self.close()
        cdef int fd = io.open(io.ctx, self.path, O_RDWR | O_CLOEXEC | O_NOFOLLOW, 0)
        if fd >= 0:
            if io.pread(io.ctx, fd, &found, sizeof(found), 0) >= 0:
                self.is_lost |= found != self.written
                is_renewed = not self.is_lost and io.pwritev(io.ctx, fd, &part, 1, 0) > 0
            if is_renewed:
                self.written = self.next
                self.next += 1
                self.until_us = now_us + self.valid_us
            io.close(io.ctx, fd)
        # A missing file means that the mark is lost. Other errors may be transient, but are
        # tolerated only until `until_us`, after which another process may have taken over.
        self.is_lost |= fd == -ENOENT or (not is_renewed and now_us > self.until_us)
        if self.is_lost:
            self.until_us = 0
        else:
            self.reserve()
        return not self.is_lost

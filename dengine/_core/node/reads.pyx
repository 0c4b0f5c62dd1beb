"""Groups of reads that wait for a read index. See reads.pxd."""
from cpython.ref cimport Py_DECREF, Py_INCREF
from libc.stdlib cimport calloc, free

from dengine._core.base.interfaces cimport LEASE, OK, RENEWAL
from dengine._core.base.memory cimport grown

cdef enum:                      # indexes of Reads.open_group
    LINEARIZABLE_READS = 0
    LEASE_READS = 1
    RENEWALS = 2


cdef class Reads:
    def __dealloc__(self):
        cdef size_t i, j
        for i in range(self.count):
            for j in range(self.groups[i].count):
                Py_DECREF(<object>self.groups[i].waiters[j])
            group_free(self.groups[i])
        free(self.groups)

    cdef int add(self, Waiter waiter) except -1:
        cdef int kind = (LEASE_READS if waiter.policy == LEASE
                         else RENEWALS if waiter.policy == RENEWAL else LINEARIZABLE_READS)
        cdef Group *g = self.open_group[kind]
        cdef size_t size = len(waiter.key) if kind == RENEWALS else 0
        if g == NULL or g.bytes + size > RENEWED_BYTES:
            g = self.new_group()
            g.policy = waiter.policy
            self.open_group[kind] = g
        if g.count == g.capacity:
            g.waiters = <PyObject **>grown(g.waiters, g.count + 1, &g.capacity,
                                           sizeof(PyObject *), 4)
        g.bytes += size
        self.bytes += size
        Py_INCREF(waiter)
        g.waiters[g.count] = <PyObject *>waiter
        g.count += 1
        self.waiting += 1 + waiter.others
        return 0

    cdef Group *new_group(self) except NULL:
        self.groups = <Group **>grown(self.groups, self.count + 1, &self.capacity,
                                      sizeof(Group *), 16)
        cdef Group *g = <Group *>calloc(1, sizeof(Group))
        if g == NULL:
            raise MemoryError
        g.ticket = self.new_ticket()
        self.groups[self.count] = g
        self.count += 1
        return g

    cdef uint64_t new_ticket(self) noexcept:
        self.ticket = (self.ticket + 1) % (<uint64_t>1 << TICKET_BITS)
        return self.ticket

    cdef void close_groups(self) noexcept:
        self.open_group[LINEARIZABLE_READS] = NULL
        self.open_group[LEASE_READS] = NULL
        self.open_group[RENEWALS] = NULL

    cdef Group *find(self, uint64_t ticket) noexcept:
        cdef size_t i
        for i in range(self.count):
            if self.groups[i].ticket == ticket:
                return self.groups[i]
        return NULL

    cdef void granted(self, uint64_t ticket, uint64_t index) noexcept:
        cdef Group *g = self.find(ticket)
        if g != NULL and g.index == 0:
            g.index = index

    cdef void refused(self, uint64_t ticket) noexcept:
        cdef Group *g = self.find(ticket)
        if g != NULL and g.index == 0:
            g.sent_term = 0

    cdef bint admit(self, uint64_t applied, bint leases, Results to) except -1:
        """Complete every group whose read index has been applied."""
        cdef size_t i, j, kept = 0
        cdef Group *g
        cdef bint again = False
        for i in range(self.count):
            g = self.groups[i]
            if g.index and g.index <= applied and g.policy == RENEWAL and leases and not g.renews:
                g.index = g.sent_term = 0       # the first lease was created in the meantime
                again = True
            if g.index == 0 or g.index > applied:
                self.groups[kept] = g
                kept += 1
                continue
            for j in range(g.count):
                self.waiting -= 1 + (<Waiter>g.waiters[j]).others
                to.add(g.waiters[j], OK, 0)
            self.bytes -= g.bytes
            group_free(g)
        self.count = kept
        return again

    cdef int expire(self, uint64_t now_us, int status, Results to) except -1:
        """Fail waiters past their deadline with `status`. Pass UINT64_MAX to fail them all."""
        cdef size_t i, j, left, kept = 0
        cdef Group *g
        for i in range(self.count):
            g = self.groups[i]
            left = 0
            for j in range(g.count):
                if (<Waiter>g.waiters[j]).deadline_us <= now_us:
                    if g.policy == RENEWAL:
                        g.bytes -= len((<Waiter>g.waiters[j]).key)
                        self.bytes -= len((<Waiter>g.waiters[j]).key)
                    to.add(g.waiters[j], status, 0)
                    self.waiting -= 1 + (<Waiter>g.waiters[j]).others
                else:
                    g.waiters[left] = g.waiters[j]
                    left += 1
            g.count = left
            if left:
                self.groups[kept] = g
                kept += 1
                continue
            for j in range(3):                  # the group is now empty
                if self.open_group[j] == g:
                    self.open_group[j] = NULL
            group_free(g)
        self.count = kept
        return 0


cdef void group_free(Group *g) noexcept:
    free(g.waiters)
    free(g)

"""Orders to the state machines of a program: see orders.pxd."""
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport uint8_t, uint32_t
from libc.string cimport memcpy

from dengine.errors import FormatError


cdef class Orders:
    def __cinit__(self):
        self.state = b""
        self.later = []

    cdef uint64_t add(self, const char *p, size_t n) except 0:
        self.later.append(PyBytes_FromStringAndSize(p, n))
        self.size += n
        self.waiting += n
        self.count += 1
        return self.count

    cdef uint64_t add_settled(self, const char *p, size_t n) except 0:
        cdef size_t head = HEAD + (<uint8_t>p[0] if n else 0)
        cdef bytes order
        if n < head or <uint8_t>p[head - 1] > KEPT:
            return self.add(p, n)
        order = p[:head - 1] + bytes([p[head - 1] | SETTLED]) + bytes(8) + p[head:n]
        return self.add(order, len(order))

    cdef PinnedOrders pin(self):
        cdef PinnedOrders pin = PinnedOrders.__new__(PinnedOrders)
        pin.state = self.state
        pin.later = self.later[:]
        return pin

    # ------------------------------------------------------------------------------- the runner's
    def take(self, size_t most) -> list[bytes]:
        """The next orders, at most so many."""
        cdef uint64_t first = self.taken - self.kept
        cdef list found = self.later[first:min(first + most, self.told - self.kept)]
        cdef bytes order
        for order in found:
            self.waiting -= PyBytes_GET_SIZE(order)
        self.taken += len(found)
        return found

    def again(self) -> list[bytes]:
        """All orders behind `state` that were taken."""
        return self.later[:self.taken - self.kept]

    def keep(self, uint64_t number, bytes state not None) -> None:
        """This is the state after order `number`, which was taken."""
        cdef bytes order
        cdef Py_ssize_t n = number - self.kept
        if not self.kept <= number <= self.taken:
            raise ValueError(f"a state after order {number}, where {self.kept} to {self.taken} are "
                             "known")
        for order in self.later[:n]:
            self.size -= PyBytes_GET_SIZE(order)
        # Nothing between these three lets another thread run: a snapshot finds all or none.
        self.state, self.kept = state, number
        del self.later[:n]


cdef class PinnedOrders:
    cdef bytes take_state(self, size_t most):
        cdef bytes piece = self.state[self.at:self.at + most]
        self.at += len(piece)
        return piece

    cdef bytes take_orders(self, size_t most):
        cdef list parts = []
        cdef size_t size = 0
        cdef uint32_t n
        cdef bytes order
        while self.next < len(self.later) and size < most:
            order = self.later[self.next]
            n = <uint32_t>PyBytes_GET_SIZE(order)
            parts.append(PyBytes_FromStringAndSize(<const char *>&n, sizeof(n)))
            parts.append(order)
            size += n + sizeof(n)
            self.next += 1
        return b"".join(parts)


cdef Orders orders_from(uint64_t kept, list state, list pieces):
    cdef Orders orders = Orders()
    cdef bytes piece
    cdef const char *p
    cdef const char *end
    cdef uint32_t n
    for piece in pieces:                        # none is divided
        p = PyBytes_AS_STRING(piece)
        end = p + PyBytes_GET_SIZE(piece)
        while p != end:
            if <size_t>(end - p) < sizeof(n):
                raise FormatError("the snapshot has an order that is cut short: nothing was "
                                  "changed; use the dengine version that wrote it, or a later one")
            memcpy(&n, p, sizeof(n))
            p += sizeof(n)
            if n > <size_t>(end - p):
                raise FormatError("the snapshot has an order that is cut short: nothing was "
                                  "changed; use the dengine version that wrote it, or a later one")
            orders.add(p, n)
            p += n
    orders.state = b"".join(state)
    orders.kept = orders.taken = kept
    orders.count = orders.told = kept + len(orders.later)
    return orders

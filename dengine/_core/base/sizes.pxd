# The sizes, in bytes, by which all ports classify a client's work. See _server/gate.
cdef enum:
    TINY = 1 << 10              # handling this much costs no more than a turn in a queue
    SMALL = 16 << 10            # work on more waits in the queue for large work
    BUFFERED = 64 << 10         # what any connection may buffer; more needs a reservation

# The protocol between a node and the processes attached to it, after the handshake that
# dengine/_shared/handshake.py describes. Each frame is a head and `size` bytes of body.
#
#   kind    request body                response body
#   READ    the key                     the value
#   WRITE   a command (store/command)   a transaction's results as MessagePack, or nothing
#   CALL    MessagePack [name, args]    MessagePack; see dengine/_server/shared/calls.py
#
# The body of a response with a status above CONFLICT is an exception (_model/remote_errors.py).
# Responses may arrive in any order. A CALL with ID 0 gets none, and a stream gets many.
#
# A READ whose `session.id` is not 0 also pins its revision under that ID.
from libc.stdint cimport uint8_t, uint32_t, uint64_t

cdef enum Kind:
    READ = 1
    WRITE = 2
    CALL = 3

cdef enum:
    CALL_FAILED = 255           # in place of a Status

cdef packed struct SessionFields:   # as in a command; see store/clients.pxd
    uint64_t id                 # 0: none
    uint64_t sequence
    uint64_t sent_after         # UINT64_MAX in the first attempt

cdef packed struct RequestHead:
    uint32_t size
    uint32_t id
    uint32_t timeout_ms
    uint8_t kind
    uint8_t policy              # of a read
    SessionFields session

cdef packed struct ResponseHead:
    uint32_t size
    uint32_t id
    uint64_t revision           # as in Outcome; READ: the store's
    uint64_t number             # as in Outcome; READ: the key's mod_revision
    uint8_t status
    uint8_t unused[21]          # zeros; the previous release expects a head of this size

# Raft roles, messages and options.
#
# Messages carry indexes, terms and counts, but no entry data. wire.pxd defines their encoding.
from libc.stdint cimport uint8_t, uint32_t, uint64_t
from libc.string cimport memset

cdef enum:
    RUNS = 64                   # maximum number of distinct terms in one append frame

cdef enum Role:
    FOLLOWER = 0
    PRECANDIDATE = 1
    CANDIDATE = 2
    LEADER = 3

cdef enum MessageKind:          # values match the frame kinds on the wire
    MSG_VOTE = 2
    MSG_VOTED = 3
    MSG_APPEND = 4
    MSG_HEARD = 5
    MSG_DURABLE = 6
    MSG_TIMEOUT_NOW = 16

cdef enum MessageFlags:
    PRE = 1                     # MSG_VOTE, MSG_VOTED: pre-vote (dissertation 9.6)
    GRANTED = 2                 # MSG_VOTED
    RECOVERING = 4              # MSG_VOTED: the voter may have lost acknowledged entries
    REJECTED = 8                # MSG_HEARD: prev did not match; index and index_term are a hint
    DIVERGED = 16               # MSG_HEARD: same (index, term) but a different CRC
    FULL = 32                   # MSG_HEARD: no room for new data, on disk or in memory
    DROPPED = 64                # MSG_HEARD: the reserve is used up too, so entries were dropped
    # MSG_VOTE: the previous leader gave up its lease, so voters need not wait for the minimum
    # election timeout (dissertation 3.10).
    FORCED = 128
    WATCHED = 1                 # MSG_DURABLE: report the commit of this index at once

cdef enum:
    # One election per millisecond for 8,000 years. A frame with a higher term is invalid.
    TERM_MAX = 0x1000000000000

ctypedef struct Run:            # consecutive entries of one term
    uint64_t term
    uint64_t count

ctypedef struct Message:
    uint8_t kind
    uint8_t flags
    uint64_t peer               # sender if inbound, recipient if outbound
    uint64_t term
    # VOTE, TIMEOUT_NOW: last index. APPEND: index of the previous entry (prev).
    # HEARD: last matched index, or a hint if rejected. DURABLE: last durable index.
    uint64_t index
    # VOTE, TIMEOUT_NOW: last term. APPEND: term of prev. Rejected HEARD: the conflicting term.
    uint64_t index_term
    uint64_t count              # APPEND: entries after prev
    uint64_t commit             # APPEND: the leader's commit index
    uint64_t last               # APPEND: the leader's last index when it was sent
    uint64_t round              # APPEND, HEARD
    const Run *runs             # inbound APPEND: the terms of its entries
    uint32_t run_count

cdef inline void message(Message *m, uint8_t kind, uint64_t peer, uint64_t term) noexcept:
    memset(m, 0, sizeof(Message))
    m.kind = kind
    m.peer = peer
    m.term = term

ctypedef struct Options:
    uint64_t id
    uint64_t seed
    uint64_t heartbeat_us
    uint64_t min_timeout_us     # minimum election timeout; must be the same on all members
    uint64_t timeout_us         # maximum election timeout
    uint64_t lease_us
    bint recovering             # this node may have lost entries that it acknowledged

"""Per-follower replication progress and flow control. See progress.pxd."""

cdef enum:
    WINDOW_BYTES = 4 << 20      # maximum bytes in flight to one peer


cdef void begin_term(Progress *p, uint64_t next) noexcept:
    p.match = 0
    p.next = next
    p.acked_round = 0
    p.contact_us = 0
    p.sent_commit = 0
    p.want = 0
    p.backoff = 0
    p.diverged = False
    p.dropping = False
    reset_inflight(p)


cdef bint has_window(const Progress *p) noexcept:
    if p.state == SNAPSHOT or p.reading_back or p.dropping:
        return False
    if p.state == PROBE:
        return p.frames == 0
    # A heartbeat takes entries along, or on a slow disk they would wait for a third sync.
    return (p.frames < WINDOW_FRAMES or p.due) and p.bytes < WINDOW_BYTES


cdef void in_flight(Progress *p, uint64_t count, uint64_t size) noexcept:
    cdef bint joins_last = p.frames == WINDOW_FRAMES
    cdef uint32_t at = (p.frame_first + p.frames - joins_last) % WINDOW_FRAMES
    p.next += count
    p.frame_last[at] = p.next - 1
    p.frame_bytes[at] = <uint32_t>size + (p.frame_bytes[at] if joins_last else 0)
    p.frames += not joins_last
    p.bytes += size


cdef void acknowledged(Progress *p, uint64_t index) noexcept:
    p.match = max(p.match, index)
    if p.next <= p.match:
        p.next = p.match + 1
        if p.state == SNAPSHOT:
            p.state = PROBE
    while p.frames and p.frame_last[p.frame_first] <= p.match:
        p.bytes -= p.frame_bytes[p.frame_first]
        p.frame_first = (p.frame_first + 1) % WINDOW_FRAMES
        p.frames -= 1


cdef void reset_inflight(Progress *p) noexcept:
    p.frames = 0
    p.bytes = 0
    p.frame_first = 0
    p.reading_back = False
    if p.state == REPLICATE:
        p.state = PROBE

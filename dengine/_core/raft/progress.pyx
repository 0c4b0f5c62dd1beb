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
    p.fresh_round = 0
    p.diverged = False
    p.dropping = False
    reset_inflight(p)


cdef bint has_window(const Progress *p) noexcept:
    if p.state == SNAPSHOT or p.reading_back or p.dropping:
        return False
    if p.state == PROBE:
        return p.frames == 0
    # A heartbeat carries entries even if all frames of the window are in flight. On a slow disk,
    # they would otherwise miss the follower's next sync and wait for the one after it.
    return (p.frames < WINDOW_FRAMES or p.due) and p.bytes < WINDOW_BYTES


cdef void in_flight(Progress *p, uint64_t count, uint64_t size) noexcept:
    cdef uint32_t newest
    # If the ring buffer is full, this append is counted as part of the newest frame.
    if p.frames < WINDOW_FRAMES:
        p.frame_bytes[(p.frame_first + p.frames) % WINDOW_FRAMES] = 0
        p.frames += 1
    newest = (p.frame_first + p.frames - 1) % WINDOW_FRAMES
    p.next += count
    p.frame_last[newest] = p.next - 1
    p.frame_bytes[newest] += <uint32_t>size
    p.bytes += size


cdef void acknowledged(Progress *p, uint64_t index) noexcept:
    p.match = max(p.match, index)
    # The follower may have entries beyond `next`, for example after installing a snapshot.
    if p.next <= p.match:
        p.next = p.match + 1
        if p.state == SNAPSHOT:
            p.state = PROBE
    while p.frames and p.frame_last[p.frame_first] <= p.match:
        p.bytes -= p.frame_bytes[p.frame_first]
        p.frame_first = (p.frame_first + 1) % WINDOW_FRAMES
        p.frames -= 1


cdef void restart_at(Progress *p, uint64_t next, bint needs_snapshot, uint64_t round) noexcept:
    reset_inflight(p)
    p.state = SNAPSHOT if needs_snapshot else PROBE
    p.next = next
    p.fresh_round = round + 1


cdef void become_replicate(Progress *p, uint64_t accepted) noexcept:
    p.state = REPLICATE
    p.next = accepted + 1


cdef void reset_inflight(Progress *p) noexcept:
    p.frames = 0
    p.bytes = 0
    p.frame_first = 0
    p.reading_back = False
    if p.state == REPLICATE:
        p.state = PROBE

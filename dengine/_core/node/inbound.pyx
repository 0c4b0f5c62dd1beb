"""Handles peer connection events and incoming frames.

Invalid input is filtered out before Raft sees it: records that break the CRC chain, votes and
acknowledgements from an incarnation that is not in the configuration, and malformed commands.
"""
from cpython.ref cimport PyObject
from libc.stdint cimport uint32_t
from libc.string cimport memcpy

from dengine._core.base.fields cimport Reader, padded, read_from, take_bytes, take_u32, take_u64
from dengine._core.base.interfaces cimport KEYS_FULL, NO_SPACE, OK, PAGE, RECORD_HEADER, unlikely
from dengine._core.base.invariant cimport invariant
from dengine._core.disk.hard_state cimport START_GAP, Start
from dengine._core.disk.log cimport SMALL, space_for
from dengine._core.disk.record cimport ENTRY_CONFIG, Record, record_check
from dengine._core.node.core cimport Contact, Core
from dengine._core.node.queue cimport WAITING
from dengine._core.node.reads cimport TICKET_BITS
from dengine._core.node.requests cimport RETRY_DELAY_US, has_piled_up
from dengine._core.node.space cimport (check_space_for_deletes, drop_if_full, fits_budget,
                                       has_space_for, is_lasting, refusal)
from dengine._core.raft.members cimport VOTER, ConfigEntry
from dengine._core.raft.messages cimport DIVERGED, LEADER, REJECTED, RUNS, TERM_MAX, Message, Run
from dengine._core.raft.progress cimport SNAPSHOT
from dengine._core.raft.quorum cimport Config, config_from, quorum_has, slot_bit
from dengine._core.raft.raft cimport NO_CUT
from dengine._core.raft.wire cimport (DISK_FULL, FRAME_APPEND, FRAME_DURABLE, FRAME_FETCH,
                                      FRAME_FORWARD, FRAME_GRANTED, FRAME_HEARD, FRAME_HELLO,
                                      FRAME_NAMED, FRAME_OFFER, FRAME_PIECE, FRAME_PING, FRAME_READ,
                                      FRAME_REFUSED, FRAME_RENEW, FRAME_TIMEOUT_NOW, FRAME_VOTE,
                                      KNOWN, LEASE_READ, OUTDATED, PROTOCOL, RECEIVING,
                                      REMOVED, TABLE_FULL, Outbox, PieceFields, append_decode,
                                      message_decode, piece_decode)
from dengine._core.snapshot.transfer cimport Offer
from dengine._core.store.command cimport REGISTER, Command, command_decode, has_key, only_deletes
from dengine._core.store.sessions cimport PENDING
from dengine._core.store.versions cimport LIVE_VERSION

from dengine.errors import InvariantError, RemovedError


# ------------------------------------------------------------------------------------ connections
cdef int hello(Driver driver, uint64_t to, Hello *out) noexcept:
    cdef Core core = driver.core
    out.protocol = PROTOCOL
    out.cluster = core.meta.state.cluster
    out.node = core.meta.state.node
    out.incarnation = core.meta.state.incarnation
    out.to = to
    # A node that has lost its log must not look empty, or its peers could bootstrap with it.
    out.last = max(core.log.last, core.meta.state.known)
    out.start = core.meta.start
    out.nonce = core.writes.nonce
    out.config = driver.membership.own_config
    out.max_version = LIVE_VERSION
    out.bulk = False
    return 0


cdef int slot_for(Driver driver, const Hello *h) except -2:
    """Return the slot for the sender of this handshake, or -1 if it is not allowed to connect."""
    cdef int slot = driver.core.slot_by_id(h.node)
    if h.node == driver.core.meta.state.node:
        return -1
    return slot if slot >= 0 else driver.membership.admit(h.node, h.config)


cdef bint is_removed(Driver driver, int slot, const Hello *h) noexcept:
    """Return whether the sender was a member, but a later committed configuration excludes it."""
    cdef Core core = driver.core
    if not 0 < h.config < core.raft.config_index <= core.raft.commit:
        return False
    return slot < 0 or core.members.incarnation[slot] not in (0, h.incarnation)


cdef bint is_outdated(Driver driver, const Hello *h) noexcept:
    """Return whether the sender runs on an old copy of its directory, missing votes and entries.

    That is the case if this node has already seen a later start of the same directory.
    """
    cdef Start latest = driver.core.meta.latest_start(h.incarnation)
    return latest.incarnation == h.incarnation and (
        h.nonce != latest.nonce and h.start <= latest.number)


cdef bint is_too_old(const Hello *h) noexcept:
    """Return whether the sender's release does not support the live cluster version."""
    return h.max_version < LIVE_VERSION


cdef bint is_duplicate(Driver driver, int slot, const Hello *h) noexcept:
    """Return whether the member with the sender's id is connected, and is another process.

    A copy of its directory can have a later start, which would make the member itself look
    outdated. A member that has restarted gets in once its old connection is dropped.
    """
    cdef const Contact *member = &driver.core.contacts[slot]
    cdef uint64_t expected = driver.core.members.incarnation[slot]
    return member.up and member.incarnation == expected != 0 and (
        h.incarnation != expected or h.start > member.start)


cdef str on_bye(Driver driver, uint64_t node, uint64_t incarnation, const Frame *f):
    cdef uint64_t config = 0
    cdef size_t at = 0
    # The peer has seen a later start of this node's own directory, so this node runs on an old
    # copy. The report counts only from a peer that has told its id.
    if f.flags & OUTDATED and node:
        driver.stop_outdated(node)
    if f.flags & REMOVED:
        at = sizeof(config)
        if f.size < at:
            return "truncated BYE frame"
        memcpy(&config, f.body, at)
        if not driver.membership.knows(incarnation):
            return ("the peer reported that this node is not a member, but may belong to another "
                    "cluster; check the addresses of both, and `dengine member list`")
        stop_if_removed(driver, config)
    return f"the peer reported: {f.body[at:f.size].decode('utf-8', 'replace') or 'removed'}"


cdef int stop_if_removed(Driver driver, uint64_t config) except -1:
    """Stop this node because a peer reports that the configuration at `config` excludes it.

    A report that is no newer than this node's own configuration comes from a lagging member, and is
    ignored.
    """
    if 0 < driver.membership.own_config < config:
        driver.stop(RemovedError(
            f"node {driver.core.meta.state.node} was removed from the cluster or replaced; its "
            "directory is no longer needed and can be deleted; to bring the node back, start it "
            "with an empty directory and `join = true`, and run `dengine member add`, or "
            "`dengine member replace` if it is still listed"))
    return 0


cdef int link_up(Driver driver, int slot, Link link, const Hello *h) except -1:
    cdef Core core = driver.core
    cdef uint64_t now = core.io.now_us(core.io.ctx)
    core.links[slot] = link
    (<Outbox>core.boxes[slot]).clear()
    core.contacts[slot].up = True
    core.contacts[slot].incarnation = h.incarnation
    core.contacts[slot].last = h.last
    core.contacts[slot].start = h.start
    core.contacts[slot].nonce = h.nonce
    core.contacts[slot].config = h.config
    core.contacts[slot].knows_this_node = False
    core.contacts[slot].removal_sent = False
    core.contacts[slot].number += 1
    # The latest configuration that includes this node may have changed since it sent its HELLO.
    driver.membership.send_named(slot)
    core.remember_start(slot, h.start)
    core.send_skip(slot)
    if core.meta.skipped_to == 0:
        core.meta.state.sequence += START_GAP
        core.meta.skipped_to = core.meta.state.sequence
        core.meta.is_unsaved = True
    try:
        if driver.membership.counts(slot):
            core.raft.link_up(core.members.id[slot], now)
        elif core.raft.config_index == 0:
            bootstrap(driver, now)
    except InvariantError as error:
        driver.stop(error)
    return driver.schedule()


cdef int link_down(Driver driver, int slot, Link link) except -1:
    if driver.core.links[slot] is not link:
        return 0
    driver.membership.unlink(slot)
    return driver.schedule()


cdef int bootstrap(Driver driver, uint64_t now) except -1:
    """Bootstrap the cluster if all initial voters are connected and have empty logs."""
    cdef Core core = driver.core
    cdef Config config
    cdef int i
    for i in range(core.members.count):
        if core.members.flags[i] and core.members.id[i] != core.meta.state.node and (
                not core.contacts[i].up or core.contacts[i].last):
            return 0
    if core.log.last or core.meta.state.known or not (
            core.members.flags[core.slot_by_id(core.meta.state.node)] & VOTER):
        return 0
    for i in range(core.members.count):
        if core.members.flags[i] and core.members.id[i] != core.meta.state.node:
            invariant(core.contacts[i].last == 0, "a cluster is formed only from empty directories")
            core.members.incarnation[i] = core.contacts[i].incarnation
    config_from(&config, &core.members)
    core.raft.adopt(&config, 0, now)
    return driver.membership.announce_links(now)


# ----------------------------------------------------------------------------------------- frames
cdef object receive(Driver driver, int slot, const Frame *f):
    cdef Core core = driver.core
    cdef uint64_t now = core.io.now_us(core.io.ctx)
    cdef Message m
    cdef object fault = None
    if core.failed is not None:
        return "this node has stopped"
    if unlikely(driver.in_step):
        raise InvariantError("a frame arrived during a step")
    driver.in_step = True
    try:
        if f.kind == FRAME_APPEND:
            fault = on_append(driver, slot, f, now)
        elif FRAME_VOTE <= f.kind <= FRAME_DURABLE or f.kind == FRAME_TIMEOUT_NOW:
            if message_decode(f, core.members.id[slot], &m):
                fault = "malformed Raft message"
            elif f.term > TERM_MAX:
                fault = f"term {f.term} is out of range"
            elif (FRAME_HEARD <= f.kind <= FRAME_DURABLE and f.term == core.raft.term
                  and m.index > core.raft.last
                  and core.raft.role == LEADER):        # a former leader may have lost its tail
                fault = f"response for entry {m.index}, which was never sent"
            elif driver.membership.counts(slot) or (
                    f.kind == FRAME_VOTE and driver.membership.accepts_from(slot)):
                invariant(f.kind == FRAME_VOTE
                          or core.members.incarnation[slot] == core.contacts[slot].incarnation,
                          "only the incarnations in the configuration count")
                core.raft.step(&m, now)
        elif f.kind == FRAME_FORWARD:
            fault = on_forward(driver, slot, f, now)
        elif f.kind == FRAME_REFUSED:
            fault = on_refused(driver, slot, f, now)
        elif f.kind == FRAME_READ:
            fault = on_read(driver, slot, f, now)
        elif f.kind == FRAME_RENEW:
            fault = on_renew(driver, slot, f)
        elif f.kind == FRAME_GRANTED:
            fault = on_granted(driver, slot, f, now)
        elif f.kind == FRAME_HELLO:
            fault = "unexpected second handshake"
        elif f.kind == FRAME_NAMED:
            fault = on_named(driver, slot, f)
        elif f.kind == FRAME_PING:
            on_ping(driver, slot, f, now)
        elif f.kind == FRAME_OFFER:
            fault = on_offer(driver, slot, f, now)
        elif f.kind == FRAME_FETCH:
            fault = on_fetch(driver, slot, f, now)
        elif f.kind == FRAME_PIECE:
            fault = on_piece(driver, slot, f, now)
    except Exception as error:
        driver.stop(error)
    finally:
        driver.in_step = False
    driver.schedule()
    return fault


cdef int on_ping(Driver driver, int slot, const Frame *f, uint64_t now) except -1:
    cdef uint64_t skipped_to
    if f.size == sizeof(skipped_to):
        memcpy(&skipped_to, f.body, f.size)
        driver.core.remember_start(slot, skipped_to)
    if f.flags & RECEIVING and f.term == driver.core.raft.term and driver.membership.counts(slot):
        driver.core.raft.in_contact(slot, now)
    return 0


cdef inline bint serves(Driver driver, int slot) noexcept:
    return driver.core.raft.role == LEADER and driver.membership.counts(slot)


cdef int receiving(Driver driver, int slot, const FrameHeader *h) except -1:
    cdef Core core = driver.core
    cdef Outbox box = <Outbox>core.boxes[slot]
    if core.failed is not None or h.term != core.raft.term:
        return 0
    if not (driver.membership.accepts_from(slot) if h.kind == FRAME_APPEND
            else driver.membership.counts(slot)):
        return 0
    core.raft.in_contact(slot, core.io.now_us(core.io.ctx))
    if h.kind != FRAME_APPEND:
        return 0
    box.begin(FRAME_PING, RECEIVING, core.raft.term)
    box.end()
    return driver.schedule()


cdef object on_append(Driver driver, int slot, const Frame *f, uint64_t now):
    """Verify the CRC chain of an append's records, then pass it to Raft."""
    cdef Core core = driver.core
    cdef Message m
    cdef Run runs[RUNS]
    cdef const char *records
    cdef const char *at
    cdef const Record *r
    cdef uint32_t prev_crc, crc
    cdef uint64_t i, term
    cdef size_t left, size
    if append_decode(f, core.members.id[slot], &m, &prev_crc, &records, &left):
        return "malformed APPEND frame"
    size = left
    if m.term > TERM_MAX or (m.index == 0) != (m.index_term == 0):
        return "APPEND frame with invalid terms"
    if not driver.membership.accepts_from(slot):
        return None
    if is_second_leader(core, &m):
        return f"APPEND frame for term {m.term}, which node {core.raft.leader} leads"
    at = records
    crc = prev_crc
    term = m.index_term
    m.runs = runs
    m.run_count = 0
    for i in range(m.count):
        if record_check(at, left, m.index + 1 + i, term, crc):
            return f"record {m.index + 1 + i} does not continue the chain at {m.index + i}"
        r = <const Record *>at
        if r.term != term or m.run_count == 0:
            if r.term > m.term or m.run_count == RUNS:
                return "APPEND frame with invalid terms"
            runs[m.run_count].term = r.term
            runs[m.run_count].count = 0
            m.run_count += 1
        runs[m.run_count - 1].count += 1
        term = r.term
        crc = r.crc
        left -= padded(r.length)
        at += padded(r.length)
    if left:
        return "APPEND frame with trailing bytes"
    if (core.raft.terms.base <= m.index <= core.log.last
            and core.raft.terms.at(m.index) == m.index_term
            and core.log.crc_at(m.index) != prev_crc):
        m.flags |= DIVERGED
    if m.term >= core.raft.term:
        core.leader_incarnation = core.contacts[slot].incarnation
        driver.requests.deadlines.on_append(m.term, core.contacts[slot].number, m.commit)
        drop_if_full(core, driver.space, &driver.requests.backlog, &m, size, now)
    core.raft.step(&m, now)
    append_accepted(driver, records, &m)
    return None


cdef bint is_second_leader(Core core, const Message *m) noexcept:
    """Return whether this node already follows another leader in the term of an append."""
    return (m.term == core.raft.term and core.raft.role != LEADER
            and core.raft.leader != 0 and core.raft.leader != m.peer)


cdef int append_accepted(Driver driver, const char *records, const Message *m) except -1:
    """Write the entries that Raft accepted to the log, after truncating any conflict."""
    cdef Core core = driver.core
    cdef const char *at = records
    cdef const Record *r
    cdef uint64_t _
    if core.raft.cut_to != NO_CUT:
        invariant(core.state.applied <= core.raft.cut_to, "an applied entry is never truncated")
        core.log.truncate(core.raft.cut_to)
        driver.membership.cut_configs(core.raft.cut_to)
        invariant(core.raft.config_index <= core.log.last or len(driver.membership.configs) == 1,
                  "a truncated configuration does not stay active")
    if core.raft.append_from == 0:
        return 0
    for _ in range(m.count):
        r = <const Record *>at
        if r.index >= core.raft.append_from:
            assert record_check(at, padded(r.length), core.log.last + 1, core.log.last_term,
                                core.log.last_crc) == 0, "entry breaks the log's CRC chain"
            core.log.append_record(at)
            if unlikely(r.kind == ENTRY_CONFIG):
                driver.membership.adopt(ConfigEntry(r.index, at[RECORD_HEADER:r.length]))
        at += padded(r.length)
    return 0


cdef object on_forward(Driver driver, int slot, const Frame *f, uint64_t now):
    """Propose writes forwarded by a follower, or respond that they were not proposed."""
    cdef Core core = driver.core
    cdef Reader r
    cdef Command c
    cdef uint32_t n, _, size
    cdef const char *command
    cdef bint accepts = (serves(driver, slot) and not core.raft.begin
                         and not core.raft.transfer_target and not has_piled_up(core)
                         and (core.raft.commit < core.raft.noop or core.raft.accepts_writes(now)
                              or hears_quorum(driver, slot, f, now)))
    cdef size_t total = 0
    cdef bint deletes = core.prealloc.full, is_keyed = False
    cdef int status = WAITING
    read_from(&r, f.body, f.size)
    n = take_u32(&r)
    for _ in range(n):                          # validate all before appending any
        size = take_u32(&r)
        command = take_bytes(&r, size)
        if command == NULL or command_decode(command, size, &c) or (
                c.op != REGISTER and (c.session == 0 or c.sequence < c.floor
                                      or c.sequence - c.floor >= PENDING)):
            return "forwarded write is not a valid command"
        if c.op == REGISTER and c.node != core.members.id[slot]:
            return f"session registration for a different node ({c.node})"
        total += padded(RECORD_HEADER + size)
        deletes = deletes and only_deletes(command, size, True)
        is_keyed = is_keyed or (has_key(command) and has_space_for(core, command, size))
    if r.bad or r.at != r.end:
        return "malformed FORWARD frame"
    cdef bint registers = n == 1 and c.op == REGISTER
    if accepts and is_keyed:
        driver.requests.tick_before_keyed_write(now)
    if accepts and fits_budget(core, total) and core.log.can_append(
            SMALL if registers else space_for(total), False):
        status = OK
    elif accepts:
        status = check_space_for_deletes(core, total) if deletes else NO_SPACE
    append_forwarded(driver, slot, f, status, registers, now)
    return None


cdef bint hears_quorum(Driver driver, int slot, const Frame *f, uint64_t now) noexcept:
    """Return whether a quorum is sending frames to this leader, whose lease has run out.

    On a slow link, acknowledgements wait behind forwarded writes. If those were refused, their
    resends would keep the link full, and the lease would never be renewed.
    """
    cdef Core core = driver.core
    cdef uint32_t slots = 0
    cdef int i
    if f.term == core.raft.term and driver.membership.counts(slot):
        core.raft.in_contact(slot, now)
    for i in range(core.raft.config.count):
        if (core.raft.config.id[i] == core.raft.opt.id
                or now < core.raft.peers[i].contact_us + core.raft.opt.lease_us):
            slots |= slot_bit(i)
    return quorum_has(&core.raft.config, slots)


cdef int append_forwarded(Driver driver, int slot, const Frame *f, int status, bint registers,
                          uint64_t now) except -1:
    """Append or refuse each write of a valid frame. `status` is that of the log's space for all."""
    cdef Core core = driver.core
    cdef Reader r
    cdef Command c
    cdef uint32_t _, size, taken = 0
    cdef const char *command
    cdef int admitted
    cdef dict refused = {}                      # sequences, by the flags of their REFUSED frame
    read_from(&r, f.body, f.size)
    for _ in range(take_u32(&r)):
        size = take_u32(&r)
        command = take_bytes(&r, size)
        if status != OK or not (registers or has_space_for(core, command, size)):
            flags = DISK_FULL if status != WAITING and is_lasting(core) else 0
        elif (admitted := driver.requests.admit_key(command, size)) == OK:
            driver.requests.append(command, size)
            taken += 1
            continue
        elif admitted == KEYS_FULL:
            flags = TABLE_FULL
            driver.requests.report_refused_key(now)
        else:
            flags = 0
        command_decode(command, size, &c)
        refused.setdefault(flags, []).append(c.sequence)
    if taken:
        core.raft.propose(taken)
        core.raft.want(slot, core.raft.last)
    for flags, sequences in refused.items():
        refuse(<Outbox>core.boxes[slot], flags, core.raft.term, sequences)
    return 0


cdef int refuse(Outbox box, int flags, uint64_t term, list sequences) except -1:
    box.begin(FRAME_REFUSED, flags, term)
    box.put_u32(<uint32_t>len(sequences))
    for sequence in sequences:
        box.put_u64(sequence)
    return box.end()


cdef object on_refused(Driver driver, int slot, const Frame *f, uint64_t now):
    """Handle writes that the leader did not propose.

    They are retried, unless the leader has no room and no earlier leader can have proposed them.
    In that case they fail with NO_SPACE, NO_MEMORY or KEYS_FULL.
    """
    cdef Reader r
    cdef uint32_t n, _
    cdef PyObject *waiter
    cdef int status = KEYS_FULL if f.flags & TABLE_FULL else refusal(driver.core)
    read_from(&r, f.body, f.size)
    n = take_u32(&r)
    if r.bad or <size_t>(r.end - r.at) != n * sizeof(uint64_t):
        return "malformed REFUSED frame"
    # A refusal from any other node is ignored, since the writes are resent to the current leader.
    if not driver.core.is_leader_link(slot):
        return None
    for _ in range(n):
        waiter = driver.core.writes.refused(take_u64(&r), f.flags & (DISK_FULL | TABLE_FULL))
        if waiter != NULL:
            driver.core.results.add(waiter, status, 0)
        # Pause before sending more, unless the write has failed on a full table of idempotency
        # results. That must not delay the requests that do not need the table.
        if waiter == NULL or status != KEYS_FULL:
            driver.requests.retry_at_us = now + RETRY_DELAY_US
    return None


cdef object on_read(Driver driver, int slot, const Frame *f, uint64_t now):
    cdef Core core = driver.core
    cdef Reader r
    cdef uint64_t ticket
    read_from(&r, f.body, f.size)
    ticket = take_u64(&r)
    if r.bad or r.at != r.end or ticket >> TICKET_BITS:
        return "malformed READ frame"
    if serves(driver, slot):
        core.raft.read(driver.requests.ticket(slot, ticket), f.flags & LEASE_READ, now)
        return None
    return reject(driver, slot, ticket)


cdef object on_renew(Driver driver, int slot, const Frame *f):
    cdef Reader r
    cdef uint64_t ticket
    cdef size_t n
    read_from(&r, f.body, f.size)
    ticket = take_u64(&r)
    n = r.end - r.at
    if r.bad or n == 0 or n % sizeof(uint64_t) or ticket >> TICKET_BITS:
        return "malformed RENEW frame"
    if serves(driver, slot) and driver.requests.renew(
            driver.requests.ticket(slot, ticket), <const char *>r.at, n // sizeof(uint64_t)):
        return None
    return reject(driver, slot, ticket)


cdef object reject(Driver driver, int slot, uint64_t ticket):
    """Reject a read or renewal, so that the follower retries it with the current leader."""
    cdef Outbox box = <Outbox>driver.core.boxes[slot]
    box.begin(FRAME_GRANTED, REJECTED, driver.core.raft.term)
    box.put_u64(ticket)
    box.put_u64(0)
    box.end()
    return None


cdef object on_granted(Driver driver, int slot, const Frame *f, uint64_t now):
    cdef Reader r
    cdef uint64_t ticket, index
    read_from(&r, f.body, f.size)
    ticket = take_u64(&r)
    index = take_u64(&r)
    if r.bad or r.at != r.end:
        return "malformed GRANTED frame"
    if not driver.core.is_leader_link(slot):
        return None
    if f.flags & REJECTED:
        driver.core.reads.refused(ticket)
        driver.requests.retry_at_us = now + RETRY_DELAY_US
    else:
        driver.core.reads.granted(ticket, index)
    return None


cdef object on_named(Driver driver, int slot, const Frame *f):
    cdef Reader r
    cdef uint64_t config
    read_from(&r, f.body, f.size)
    config = take_u64(&r)
    if r.bad or r.at != r.end:
        return "malformed NAMED frame"
    driver.core.contacts[slot].config = config
    driver.core.contacts[slot].knows_this_node = f.flags & KNOWN
    if (driver.core.raft.role == LEADER and driver.membership.awaits_binding(slot)
            and not driver.membership.may_bind(slot)):
        driver.core.warnings.append(
            f"node {driver.core.members.id[slot]} cannot join, because it has data that this "
            "cluster cannot identify; first check its address in `dengine member list`; only if "
            "that is right, restart the node with an empty directory")
    return None


# -------------------------------------------------------------------------------------- snapshots
cdef int bulk_up(Driver driver, int slot, Link link, const Hello *h) except -1:
    cdef Core core = driver.core
    core.contacts[slot].bulk_incarnation = h.incarnation
    core.bulks[slot] = link
    (<Outbox>core.bulk_boxes[slot]).clear()
    core.contacts[slot].bulk_number += 1
    if core.members.id[slot] == core.raft.leader:
        core.transfer.reconnected()
    return 0


cdef int bulk_down(Driver driver, int slot, Link link) except -1:
    return driver.membership.unlink_bulk(slot) if driver.core.bulks[slot] is link else 0


cdef object on_offer(Driver driver, int slot, const Frame *f, uint64_t now):
    """Handle a snapshot offer, sent when the leader has compacted entries that this node needs."""
    cdef Core core = driver.core
    cdef Reader r
    cdef Offer offer
    read_from(&r, f.body, f.size)
    offer.index = take_u64(&r)
    offer.term = take_u64(&r)
    offer.last_crc = take_u32(&r)
    offer.header_crc = take_u32(&r)
    offer.size = take_u64(&r)
    if r.bad or r.at != r.end or offer.index == 0 or offer.term > f.term or offer.size <= PAGE:
        return "malformed OFFER frame"
    if (f.term != core.raft.term or core.raft.leader != core.members.id[slot]
            or core.raft.version != core.raft.saved     # save the term before its snapshot
            or not (driver.membership.accepts_from(slot) and core.is_leader_link(slot))
            or offer.index <= core.raft.commit):
        return None
    # Make room for the download. Installing it would delete the older snapshots anyway.
    if core.prealloc.budget.refresh() < offer.size:
        core.checkpoint.keep_newest_only()
    if core.transfer.on_offer(&offer, core.raft.commit, now):
        driver.snapshots.fetch_pieces(now)
    elif core.transfer.complete() and core.transfer.loader is None and not core.transfer.writing:
        # This node had downloaded the whole snapshot before it restarted.
        driver.snapshots.begin_load()
    return None


cdef object on_fetch(Driver driver, int slot, const Frame *f, uint64_t now):
    cdef Core core = driver.core
    cdef PieceFields p
    if piece_decode(f, &p) or p.size:
        return "malformed FETCH frame"
    if core.contacts[slot].bulk_incarnation != core.members.incarnation[slot]:
        return None
    if core.raft.peers[slot].state != SNAPSHOT:
        # The request is stale, since the peer no longer needs a snapshot. It gets an empty piece.
        driver.snapshots.queue_piece(slot, core.contacts[slot].bulk_number, p.index, p.header_crc,
                                     p.offset, b"", 0)
        return None
    core.transfer.on_request(slot, core.contacts[slot].bulk_number, &p, now)
    return None


cdef object on_piece(Driver driver, int slot, const Frame *f, uint64_t now):
    cdef PieceFields p
    if piece_decode(f, &p):
        return "malformed PIECE frame"
    if driver.core.contacts[slot].bulk_incarnation != driver.core.leader_incarnation:
        return None
    fault = driver.core.transfer.on_piece(p.index, p.header_crc, p.offset, p.bytes, p.size, now)
    driver.snapshots.fetch_pieces(now)
    return fault

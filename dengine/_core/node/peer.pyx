"""Peer connections: framing, the handshake and keep-alive.

The handshake verifies the identity of the other side. inbound.pyx handles all other frames.
"""
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport uint32_t
from libc.stdlib cimport free
from libc.string cimport memcpy, memmove, memset

from dengine._core.base.memory cimport grown
from dengine._core.node cimport inbound
from dengine._core.raft.wire cimport (FRAME_BYE, FRAME_CRC, FRAME_FETCH, FRAME_HELLO, FRAME_LENGTH,
                                      FRAME_MAX, FRAME_OK, FRAME_PART, FRAME_PIECE, FRAME_PING,
                                      FRAME_UNKNOWN, OUTDATED, PROTOCOL, REMOVED, FrameHeader,
                                      Outbox, frame_check, hello_decode)
from dengine._core.store.versions cimport LIVE_VERSION

import socket

cdef enum:
    KEEP = 64 << 10             # largest receive buffer that is kept between frames
    CLONE_TIMEOUTS = 3          # election timeouts; no data of a dead process arrives that late

FAULTS = {
    FRAME_LENGTH: "invalid frame length: not a dengine peer",
    FRAME_CRC: "frame checksum mismatch",
    FRAME_UNKNOWN: "frame kind is not supported by this version",
}
METHODS = (b"GET ", b"PUT ", b"POST ", b"HEAD ", b"DELETE ", b"OPTIONS ", b"PRI * ")


cdef str describe_non_peer(bytes first, int fault):
    """Explain an invalid first frame, recognising HTTP and TLS sent to this port by mistake."""
    if first.startswith(METHODS):
        return ("received an HTTP request: not a dengine peer; this port is for other nodes; use "
                "http.port for clients and http.health_port for health checks")
    if first.startswith(b"\x16\x03"):
        return ("received a TLS handshake, but this node does not use TLS; add a [tls] section, "
                "and set tls.mixed = true on all nodes until every node has one")
    return FAULTS[fault]


cdef class Peer(Link):
    """An asyncio protocol. `node` is the id of the dialled peer, or 0 for an accepted one."""

    def __init__(self, Driver driver not None, uint64_t node, on_event, on_up, on_lost,
                 bint bulk=False):
        self.driver = driver
        self.core = driver.core
        self.node = node
        self.slot = driver.core.slot_by_id(node) if node else -1
        self.dialled = node != 0
        self.bulk = bulk
        self.on_event = on_event
        self.on_up = on_up
        self.on_lost = on_lost
        self.opened_us = driver.core.io.now_us(driver.core.io.ctx)
        self.received_us = self.opened_us
        self.sent_us = self.opened_us

    def __dealloc__(self):
        free(self.rest)

    # ------------------------------------------------------------------------ asyncio's protocol
    def connection_made(self, transport):
        self.transport = transport
        if self.closed:                         # closed before the transport existed
            transport.abort()
            return
        transport.set_write_buffer_limits(high=QUEUE_BYTES)
        sock = transport.get_extra_info("socket")
        if sock is not None and sock.family in (socket.AF_INET, socket.AF_INET6):
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if self.dialled:
            self.send_hello(self.node)

    def data_received(self, bytes data not None):
        if self.closed:
            return
        self.received_us = self.core.io.now_us(self.core.io.ctx)
        if not self.up or self.driver.scheduled or self.driver.loop is None:
            self.feed(PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data))
            return
        # A peer's frames already are a batch, so run their step now, not in a later callback.
        self.driver.scheduled = True
        try:
            self.feed(PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data))
        finally:
            self.driver.wake()

    def eof_received(self):
        return False

    def pause_writing(self):
        self.refuse("send buffer is full: the peer is not reading, or the network is too slow")

    def resume_writing(self):
        pass

    def connection_lost(self, error):
        self.closed = True
        if self.driver is not None:
            self.notify_down()
            self.on_lost(self)
        if self.transport is None and not self.was_up:
            # uvloop can leave the protocol of a cancelled TLS handshake in a cycle, which must not
            # keep the node's data.
            self.driver = self.core = None
            self.on_event = self.on_up = self.on_lost = self.authenticate = None
        self.transport = None

    # ------------------------------------------------------------------------------------- bytes
    cdef int feed(self, const char *p, size_t n) except -1:
        cdef ssize_t used
        cdef uint32_t length
        if self.rest_size == 0:
            self.progress_us = self.received_us
            used = self.process_frames(p, n)
            if used >= 0 and <size_t>used < n and not self.closed:
                self.buffer_rest(p + used, n - used)
            return 0
        self.buffer_rest(p, n)
        if self.up and self.rest_size >= 4:
            memcpy(&length, self.rest, 4)
            if length <= FRAME_MAX and self.rest_size < 4 + <size_t>length:
                return self.report_progress()
        used = self.process_frames(self.rest, self.rest_size)
        if self.closed:
            self.rest_size = 0
            return 0
        self.rest_size -= used
        memmove(self.rest, self.rest + used, self.rest_size)
        if self.rest_size == 0 and self.rest_capacity > KEEP:
            free(self.rest)
            self.rest = NULL
            self.rest_capacity = 0
        return 0

    cdef int report_progress(self) except -1:
        """Report that an incomplete frame is growing, at most once per heartbeat interval."""
        if (self.bulk or self.rest_size < sizeof(FrameHeader)
                or self.received_us < self.progress_us + self.core.raft.opt.heartbeat_us):
            return 0
        self.progress_us = self.received_us
        return inbound.receiving(self.driver, self.slot, <const FrameHeader *>self.rest)

    cdef int buffer_rest(self, const char *p, size_t n) except -1:
        self.rest = <char *>grown(self.rest, self.rest_size + n, &self.rest_capacity, 1, KEEP)
        memcpy(self.rest + self.rest_size, p, n)
        self.rest_size += n
        return 0

    cdef ssize_t process_frames(self, const char *p, size_t n) except -1:
        """Process all complete frames, and return the number of bytes consumed."""
        cdef Frame f
        cdef size_t at = 0, used
        cdef int fault
        cdef object why
        while at < n and not self.closed:
            fault = frame_check(p + at, n - at, &f, &used)
            if not self.up and used > HANDSHAKE_BYTES:
                fault = FRAME_LENGTH
            if fault == FRAME_PART:
                break
            if fault != FRAME_OK:
                why = FAULTS[fault] if self.up else describe_non_peer(p[at:min(n, at + 8)], fault)
            elif f.kind == FRAME_BYE:
                why = inbound.on_bye(self.driver, self.node, self.incarnation, &f)
                self.was_up &= not f.flags & REMOVED
            elif (self.up and f.kind != FRAME_PING
                  and self.bulk != (f.kind == FRAME_FETCH or f.kind == FRAME_PIECE)):
                why = f"frame of kind {f.kind} on the wrong connection"
            elif self.up:
                why = inbound.receive(self.driver, self.slot, &f)
            else:
                why = self.handshake(&f)
            if why is not None:
                # Do not respond to a BYE, or the peer would log its own reason quoted back.
                self.refuse(why, 0, fault != FRAME_OK or f.kind != FRAME_BYE)
                break
            at += used
        return at

    # --------------------------------------------------------------------------------- handshake
    cdef int send_hello(self, uint64_t to) except -1:
        cdef Hello h
        cdef Outbox box = Outbox()
        inbound.hello(self.driver, to, &h)
        h.bulk = self.bulk
        box.hello(&h)
        self.transport.write(PyBytes_FromStringAndSize(box.data, box.size))
        return 0

    cdef object handshake(self, const Frame *f):
        """Verify the peer's handshake. Return None, or an error text if it must be refused."""
        cdef Hello h
        cdef int slot
        if f.kind != FRAME_HELLO or hello_decode(f, &h):
            return "no handshake: not a dengine peer"
        if h.protocol != PROTOCOL:
            return (f"peer uses protocol version {h.protocol}, but this node uses {PROTOCOL}; run "
                    "the same version of dengine on both")
        if h.cluster == 0 and h.last == 0 and not self.dialled:     # cluster id discovery
            self.send_hello(h.node)
            self.closed = True
            self.transport.close()
            return None
        if h.cluster != self.core.meta.state.cluster:
            return ("peer belongs to another cluster; check cluster.name and the ids in "
                    "initial_cluster on both nodes")
        if h.node == self.core.meta.state.node:
            return (f"node id {h.node} is this node's own; either two nodes have the same "
                    "node_id, or an address in initial_cluster points a node at itself")
        slot = inbound.slot_for(self.driver, &h)
        if inbound.is_removed(self.driver, slot, &h):
            # The peer believes its removal only from a node that it knows, so send HELLO first.
            if not self.dialled:
                self.send_hello(h.node)
            self.refuse(f"node {h.node} is no longer a member of this cluster, or never was one",
                        REMOVED)
            return None
        if slot < 0:
            return (f"node id {h.node} is not a member of this cluster; run `dengine member add`, "
                    "or correct its node_id")
        if inbound.is_too_old(&h):
            return (f"node {h.node} runs dengine 0.5 or earlier; stop all such nodes and upgrade "
                    "them together, or upgrade the cluster to 0.9 first")
        if h.to != self.core.meta.state.node:
            return (f"node {h.node} expected node {h.to} at this address, but this is node "
                    f"{self.core.meta.state.node}; check the addresses in initial_cluster")
        if self.dialled and h.node != self.node:
            return f"node {h.node} responded at the address of node {self.node}"
        if self.dialled and h.bulk != self.bulk:
            return "handshake is for the wrong connection type"
        if self.authenticate is not None and (
                why := self.authenticate(self.transport, h.node)) is not None:
            return why
        if inbound.is_duplicate(self.driver, slot, &h):
            self.refuse_duplicate(slot, &h)
            return None
        self.slot = slot
        self.node = h.node
        self.incarnation = h.incarnation
        self.bulk = h.bulk
        if inbound.is_outdated(self.driver, &h):
            self.refuse(f"node {h.node} runs on an outdated copy of its directory, so its vote is "
                        "lost; see its log", OUTDATED)
            return None
        if not self.dialled:
            self.send_hello(self.node)
        self.up = True
        self.was_up = True
        self.on_up(self, slot)
        if self.bulk:
            inbound.bulk_up(self.driver, slot, self, &h)
        else:
            inbound.link_up(self.driver, slot, self, &h)
        return None

    cdef int refuse_duplicate(self, int slot, const Hello *h) except -1:
        """Refuse a second process with the id of a connected member.

        If it runs on a copy of the member's directory, also tell it to stop. Otherwise it would
        take over when the member's connection breaks.
        """
        cdef bint is_clone = (h.incarnation == self.core.contacts[slot].incarnation
                              and (<Peer?>self.core.links[slot]).runs_beside(h.nonce))
        return self.refuse(
            f"node {h.node} is already connected; unless it has just restarted, two processes "
            "have the same node_id: check whether an address leads to another cluster, or stop "
            "the extra one", OUTDATED if is_clone else 0)

    cdef bint runs_beside(self, uint64_t nonce) noexcept:
        """Return whether this peer has kept sending long after the process `nonce` first appeared.

        Then both are running, and the new process is not just this peer after a restart.
        """
        if nonce != self.duplicate_nonce:
            self.duplicate_nonce = nonce
            self.duplicate_us = self.core.io.now_us(self.core.io.ctx)
        return self.received_us > self.duplicate_us + CLONE_TIMEOUTS * self.core.raft.opt.timeout_us

    cdef int notify_down(self) except -1:
        if self.up:
            self.up = False
            if self.bulk:
                inbound.bulk_down(self.driver, self.slot, self)
            else:
                inbound.link_down(self.driver, self.slot, self)
        return 0

    # -------------------------------------------------------------------------------------- Link
    cdef int send(self, const iovec *parts, int n) except -1:
        cdef size_t total = 0
        cdef bytes data
        cdef char *at
        cdef int i
        if self.closed or self.transport is None:
            return 0
        for i in range(n):
            total += parts[i].iov_len
        data = PyBytes_FromStringAndSize(NULL, total)
        at = PyBytes_AS_STRING(data)
        for i in range(n):
            memcpy(at, parts[i].iov_base, parts[i].iov_len)
            at += parts[i].iov_len
        self.sent_us = self.core.io.now_us(self.core.io.ctx)
        self.transport.write(data)
        return 0

    cdef int close(self) except -1:
        self.closed = True
        if self.transport is not None:
            self.transport.abort()
        return 0

    cdef int refuse(self, str why, uint8_t flags=0, bint send_bye=True) except -1:
        """Log the reason, send it to the peer in a BYE frame, and close the connection."""
        cdef Outbox box = Outbox()
        cdef bytes text = why.encode()[:HANDSHAKE_BYTES // 2]
        if self.closed:
            return 0
        self.closed = True
        self.on_event(self, why)
        box.begin(FRAME_BYE, flags, 0)
        if flags & REMOVED:
            box.put_u64(self.core.raft.config_index)
        box.put(PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text))
        box.end()
        if self.transport is not None:
            if send_bye:
                self.transport.write(PyBytes_FromStringAndSize(box.data, box.size))
            self.transport.close()
        return 0

    def abort(self):
        """Close immediately, without sending a BYE frame."""
        self.close()

    def supersede(self):
        """Notify the core and close, because a newer connection replaces this one."""
        self.notify_down()
        self.close()

    def socket(self):
        """Return the socket, or None if not connected."""
        return None if self.transport is None else self.transport.get_extra_info("socket")

    def address(self):
        """Return the remote address as text."""
        peer = None if self.transport is None else self.transport.get_extra_info("peername")
        if peer is None:
            return "an unknown address"
        host = peer[0].removeprefix("::ffff:")          # IPv4 on a dual-stack socket
        return f"[{host}]:{peer[1]}" if ":" in host else f"{host}:{peer[1]}"

    def keep_alive(self, uint64_t ping_us, uint64_t silent_us):
        """Close if nothing was received for `silent_us`; ping if nothing was sent for `ping_us`."""
        cdef Outbox box
        if self.closed:
            return
        cdef uint64_t now = self.core.io.now_us(self.core.io.ctx)
        if now > self.received_us + silent_us:
            self.on_event(self, f"nothing received for {silent_us // 1000} ms")
            self.close()
        elif self.up and now > self.sent_us + ping_us:
            box = Outbox()
            box.begin(FRAME_PING, 0, 0)
            box.end()
            self.sent_us = now
            self.transport.write(PyBytes_FromStringAndSize(box.data, box.size))


# --------------------------------------------------------------------------- cluster id discovery
def encode_discovery(uint64_t node, uint64_t to):
    """Return the handshake with which an empty node requests the cluster id from node `to`."""
    cdef Hello h
    cdef Outbox box = Outbox()
    memset(&h, 0, sizeof(h))
    h.protocol = PROTOCOL
    h.node = node
    h.to = to
    h.max_version = LIVE_VERSION
    box.hello(&h)
    return PyBytes_FromStringAndSize(box.data, box.size)


def decode_hello(bytes data not None):
    """Return the fields of a handshake, or None if incomplete. Raise ValueError if invalid."""
    cdef Frame f
    cdef Hello h
    cdef size_t used
    cdef int fault = frame_check(PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data), &f, &used)
    if fault == FRAME_PART and len(data) <= HANDSHAKE_BYTES:
        return None
    if fault != FRAME_OK or f.kind != FRAME_HELLO or hello_decode(&f, &h):
        raise ValueError("not a dengine peer")
    return h

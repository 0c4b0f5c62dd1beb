"""The simulated network between nodes. See network.pxd."""
from collections import deque

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize
from libc.string cimport memcpy

from dengine._core.node cimport inbound as frames
from dengine._core.raft.wire cimport (FRAME_BYE, FRAME_HELLO, FRAME_OK, FRAME_PART, Hello, Outbox,
                                      REMOVED, frame_check, hello_decode)
from tests.sim.events cimport (EV_CLIENT, EV_CUT_TIMEOUT, EV_DATA, EV_DIAL, EV_DOWN,
                               EV_RESUME, Event)
from tests.sim.frame_text cimport describe

from tests.sim.checks import Violation
from tests.sim.nodes import ROLES

CONNECT_US = 50_000             # mean time until a lost connection is tried again
REFUSED_RETRY_US = 500_000      # the same, after it was refused
STRAGGLER = 400                 # one message in this many takes fifty times as long
KINDS = ("", "hello", "vote", "voted", "append", "heard", "durable", "forward", "refused", "read",
         "granted", "ping", "bye", "offer", "fetch", "piece", "timeout now",
         "named", "renew")


cdef class MemLink(Link):
    cdef int send(self, const iovec *parts, int n) except -1:
        cdef size_t total = 0
        cdef int i
        for i in range(n):
            total += parts[i].iov_len
        cdef bytes data = PyBytes_FromStringAndSize(NULL, total)
        cdef char *at = PyBytes_AS_STRING(data)
        for i in range(n):
            memcpy(at, parts[i].iov_base, parts[i].iov_len)
            at += parts[i].iov_len
        cdef SimNode node = <SimNode>self.network.nodes[self.owner]
        self.network.checks.on_send(self.owner, node.driver, self.peer, data, total)
        return self.network.transmit(self, data)

    cdef int close(self) except -1:
        return self.network.break_link(self)


cdef MemLink new_link(Network network, int owner, int peer):
    cdef MemLink link = MemLink()
    link.network = network
    link.owner = owner
    link.peer = peer
    link.open = True
    link.slot = -1
    link.queue = deque()
    link.rest = b""
    link.arrives_us = network.now_us
    return link


cdef class Network(Nodes):
    def __init__(self, seed, nodes=3, strategy=0, **options):
        """`options` override fields of datadir.Setup."""
        super().__init__(seed, nodes, strategy, **options)
        nodes = len(self.nodes)
        self.faults = []
        self.strict = True
        self.numbers = {}
        self.delay_us = 60 + self.draw(500)
        for node in self.nodes:
            (<SimNode>node).links = [None] * nodes

    cdef int client_next(self, object what) except -1:
        raise NotImplementedError

    # ------------------------------------------------------------------------------------- events
    cdef int handle(self, Event *e, object what) except -1:
        cdef SimNode node
        cdef MemLink link = None
        cdef int kind = e.kind
        if kind == EV_DIAL or kind == EV_CUT_TIMEOUT:
            self.note(e)
            return (self.dial(e.node, <int>e.more) if kind == EV_DIAL
                    else self.time_out_cut(e.node // 16, e.node % 16, e.more))
        if kind == EV_CLIENT:
            self.note(e)
            return self.client_next(what)
        node = <SimNode>self.nodes[e.node]
        if kind == EV_DATA or kind == EV_DOWN:
            link = <MemLink>what
            if kind == EV_DATA and self.cuts[link.owner][link.peer] and not link.broken:
                link.stuck += 1                 # sent again when the cut is healed
                return 0
        elif node.life != e.more:
            return 0                            # addressed to an earlier process
        if not node.alive:
            return 0
        if kind == EV_RESUME:
            return self.resume(node)
        if node.paused:
            node.deferred.append((kind, e.more, what))
            return 0
        self.note(e)
        if kind == EV_DATA:
            syncs = node.syncs()
            self.arrive(link)
            node.check_no_sync_since(syncs)
        elif kind == EV_DOWN:
            self.down(link)
        else:
            self.node_event(node, kind, what)
        return self.after_step(node)

    # -------------------------------------------------------------------------------- connections
    cdef int connect(self, int i) except -1:
        cdef int j
        for j in range(len(self.nodes)):
            if j != i:
                self.push(self.now_us + self.about(CONNECT_US), EV_DIAL, min(i, j), max(i, j), None)
        return 0

    cdef int hang_up(self, SimNode node, bint sent) except -1:
        """Break the node's connections. If `sent`, its data in flight still arrives."""
        cdef MemLink link
        cdef int i = node.index
        for link in node.links:
            if link is None:
                continue
            link.open = False
            if not sent:
                link.queue.clear()
            link.other.broken = True            # no reader is left
            link.other.queue.clear()
            if link.other.open and not self.cuts[i][link.peer]:
                self.push(max(self.now_us, link.arrives_us) + 1 + self.about(1000), EV_DOWN,
                          link.other.owner, 0, link.other)
            elif link.other.open:
                self.push(self.now_us + 300_000 + self.vary(2_000_000), EV_DOWN, link.other.owner,
                          0, link.other)
        node.links = [None] * len(self.nodes)
        return 0

    # ------------------------------------------------------------------------------------ network
    cdef int transmit(self, MemLink link, bytes data) except -1:
        """Queue the data for delivery, unless the connection is broken."""
        self.frames += 1
        if self.spy is not None:
            self.spy(link.owner, link.peer, data)
        if not link.open or link.broken:
            return 0
        if link.up and self.lose + self.repeat + self.reorder + self.corrupt > 0:
            data = self.mangle(link, data)
            if not data:
                return 0
        link.queue.append(data)
        return self.schedule_arrival(link)

    cdef bytes mangle(self, MemLink link, bytes data):
        """Return the data with frames randomly dropped, duplicated, corrupted or reordered."""
        cdef const char *at = data
        cdef size_t n = len(data), used = 0, i
        cdef Frame f
        cdef bytes one
        out = []
        while n:
            frame_check(at, n, &f, &used)
            one = at[:used]
            at += used
            n -= used
            if self.chance(self.lose):
                self.count("frame lost")
                continue
            if self.chance(self.reorder) and link.late is None:
                self.count("frame overtaken")
                link.late = one
                continue
            if self.chance(self.corrupt):
                self.count("frame damaged")
                i = 4 + self.draw(used - 4)     # spare the length, or it would only wait for more
                one = one[:i] + bytes([one[i] ^ 1 << self.draw(8)]) + one[i + 1:]
            out.append(one)
            if self.chance(self.repeat):
                self.count("frame repeated")
                out.append(one)
            if link.late is not None and self.draw(2):
                out.append(link.late)
                link.late = None
        return b"".join(out)

    cdef int schedule_arrival(self, MemLink link) except -1:
        cdef uint64_t delay = self.about(self.delay_us)
        if self.vary(STRAGGLER) == 0:
            delay *= 50
        link.arrives_us = max(link.arrives_us, self.now_us + delay)
        return self.push(link.arrives_us, EV_DATA, link.peer, 0, link)

    cdef int arrive(self, MemLink link) except -1:
        """Deliver the oldest data in flight, sometimes in two parts."""
        cdef bytes data
        if not link.queue:
            return 0
        data = link.queue.popleft()
        if len(data) > 1 and self.vary(6) == 0:
            n = 1 + self.draw(len(data) - 1)
            link.queue.appendleft(data[n:])
            self.push(self.now_us + self.draw(100), EV_DATA, link.peer, 0, link)
            data = data[:n]
        return self.feed(link.other, data) if link.other.open else 0

    cdef int feed(self, MemLink link, bytes data) except -1:
        """Process all complete frames and buffer the rest, as the peer layer does."""
        cdef Frame f
        cdef size_t at = 0, used, n
        cdef int fault
        cdef object why = None
        cdef const char *p
        data = link.rest + data
        n = len(data)
        p = data
        while at < n and why is None and link.open:
            fault = frame_check(p + at, n - at, &f, &used)
            if fault == FRAME_PART:
                break
            why = f"frame fault {fault}" if fault != FRAME_OK else self.frame(link, &f)
            at += used
        link.rest = data[at:]
        if why is not None and link.open:
            self.faults.append((self.now_us, link.owner, link.peer, why))
            self.count("frame refused")
            self.log_event(f"node {link.owner + 1} refuses node {link.peer + 1}: {why}")
            if self.strict and (<SimNode>self.nodes[link.owner]).driver.core.failed is None:
                raise Violation(f"node {link.owner + 1} refuses node {link.peer + 1}: {why}")
            self.break_link(link)
            self.down(link)
        return 0

    cdef object frame(self, MemLink link, const Frame *f):
        cdef SimNode node = <SimNode>self.nodes[link.owner]
        cdef Hello h
        self.heard[f.kind % FRAMES] += 1
        if self.event_log is not None:
            self.log_event(f"{link.peer + 1} -> {link.owner + 1}: {describe(f)}")
        if link.refused:
            return None                         # refused, so its frames are ignored
        if f.kind == FRAME_BYE:
            return self.on_bye(link, f)
        if link.up:
            return frames.receive(node.driver, link.slot, f)
        if f.kind != FRAME_HELLO or hello_decode(f, &h):
            return "no handshake"
        slot = frames.slot_for(node.driver, &h)
        if frames.is_removed(node.driver, slot, &h) or slot < 0:
            return self.send_bye(link, slot >= 0 or frames.is_removed(node.driver, slot, &h))
        link.slot = slot
        if not link.dialled:
            self.send_hello(link)
        if frames.is_outdated(node.driver, &h):
            raise Violation(f"node {link.owner + 1} mistakes the directory of node {link.peer + 1} "
                            "for an outdated copy")
        link.up = True
        link.incarnation = h.incarnation
        node.driver.membership.disconnect(slot)     # a node of another cluster may have the slot
        frames.link_up(node.driver, link.slot, link, &h)
        frames.bulk_up(node.driver, link.slot, link, &h)
        return None

    def send_bye(self, MemLink link not None, bint removed):
        """Refuse the peer with a bye frame, which makes it disconnect."""
        cdef SimNode node = <SimNode>self.nodes[link.owner]
        cdef Outbox box = Outbox()
        self.count("removed node refused" if removed else "stranger refused")
        if removed and not link.dialled:
            self.put_hello(link, box)
        box.begin(FRAME_BYE, REMOVED if removed else 0, 0)
        if removed:
            box.put_u64(node.driver.core.raft.config_index)
        box.end()
        self.transmit(link, PyBytes_FromStringAndSize(box.data, box.size))
        link.refused = True

    cdef object on_bye(self, MemLink link, const Frame *f):
        cdef SimNode node = <SimNode>self.nodes[link.owner]
        frames.on_bye(node.driver, link.peer + 1, link.incarnation, f)
        link.refused = True
        self.break_link(link)
        self.down(link)
        return None

    def send_hello(self, MemLink link not None):
        """Send the handshake, the first frame of each side."""
        cdef Outbox box = Outbox()
        self.put_hello(link, box)
        self.transmit(link, PyBytes_FromStringAndSize(box.data, box.size))

    def put_hello(self, MemLink link not None, Outbox box not None):
        cdef Hello h
        frames.hello((<SimNode>self.nodes[link.owner]).driver, link.peer + 1, &h)
        box.hello(&h)

    cdef int dial(self, int a, int b) except -1:
        """Connect node a to node b, replacing a half-open connection."""
        cdef SimNode x = <SimNode>self.nodes[a]
        cdef SimNode y = <SimNode>self.nodes[b]
        cdef MemLink there, back
        if not x.alive or not y.alive:
            return 0                            # it connects when it starts
        if x.driver.core.slot_by_id(b + 1) < 0:  # a does not know b, but b may know a
            a, b, x, y = b, a, y, x
        if x.driver.core.slot_by_id(b + 1) < 0:
            return self.push(self.now_us + self.about(REFUSED_RETRY_US), EV_DIAL, a, b, None)
        if x.paused or y.paused or self.cuts[a][b] or self.cuts[b][a]:
            return self.push(self.now_us + self.about(CONNECT_US), EV_DIAL, a, b, None)
        there = x.links[b]
        back = y.links[a]
        if there is not None and there.open and there.other is back and not there.broken:
            return 0
        for link in (there, back):
            if link is not None:
                self.break_link(link)
                self.down(link)
        there = new_link(self, a, b)
        back = new_link(self, b, a)
        there.dialled = True
        there.slot = x.driver.core.slot_by_id(b + 1)
        there.other = back
        back.other = there
        x.links[b] = there
        y.links[a] = back
        self.send_hello(there)
        self.after_step(x)
        return self.after_step(y)

    cdef int break_link(self, MemLink link) except -1:
        """Break the connection. Data in flight is lost, and both sides are notified."""
        cdef MemLink side
        if link.broken and link.other.broken:
            return 0
        for side in (link, link.other):
            side.broken = True
            side.queue.clear()
            if side.open:
                self.push(self.now_us + self.about(2000), EV_DOWN, side.owner, 0, side)
        return 0

    cdef int down(self, MemLink link) except -1:
        cdef SimNode node = <SimNode>self.nodes[link.owner]
        if not link.open:
            return 0
        link.open = False
        if node.links[link.peer] is link:
            node.links[link.peer] = None
        if link.up:
            frames.bulk_down(node.driver, link.slot, link)
            frames.link_down(node.driver, link.slot, link)
        if link.refused and not link.dialled:
            return 0                            # the other side tries again
        a, b = min(link.owner, link.peer), max(link.owner, link.peer)
        return self.push(self.now_us + self.about(REFUSED_RETRY_US if link.refused else CONNECT_US),
                         EV_DIAL, a, b, None)

    def time_out_cut(self, int i, int j, uint64_t number):
        """Time out the connection if the cut with this number is still in place."""
        cdef MemLink link = (<SimNode>self.nodes[i]).links[j] if self.nodes[i].alive else None
        if link is not None and self.cuts[i][j] and number == self.numbers[i, j]:
            self.break_link(link)
        return 0

    # ------------------------------------------------------------------------------ what tests call
    def cut(self, int a, int b, both=True):
        """Block traffic from a to b, and back if `both`. The connection eventually times out."""
        for i, j in [(a, b), (b, a)][:2 if both else 1]:
            self.cuts[i][j] = True
            self.cut_number += 1
            self.numbers[i, j] = self.cut_number
            self.push(self.now_us + 200_000 + self.vary(2_000_000), EV_CUT_TIMEOUT, i * 16 + j,
                      self.cut_number, None)

    def heal(self, a=None, b=None):
        """Restore all links, or those between a and b, and deliver the data held back."""
        cdef MemLink link
        for i in range(len(self.nodes)):
            for j in range(len(self.nodes)):
                if a is not None and {i, j} != {a, b}:
                    continue
                self.cuts[i][j] = False
                link = (<SimNode>self.nodes[i]).links[j] if self.nodes[i].alive else None
                if link is not None:
                    for _ in range(link.stuck):
                        self.schedule_arrival(link)
                    link.stuck = 0

    def disconnect(self, int a, int b):
        """Break the connection between two nodes."""
        cdef MemLink link = (<SimNode>self.nodes[a]).links[b]
        if link is not None:
            self.break_link(link)

    def vacate(self, int i, int slot):
        """End the connections in a slot of node i, because a newer one replaces them."""
        cdef SimNode node = <SimNode>self.nodes[i]
        link = node.driver.core.links[slot]
        node.driver.membership.disconnect(slot)
        if isinstance(link, MemLink):
            self.down(link)

    def is_running(self, int i):
        return (<SimNode>self.nodes[i]).alive and not (<SimNode>self.nodes[i]).paused

    def after_input(self, int i):
        """Run the workers and checks of node i, after input that did not come over these links."""
        self.after_step(self.nodes[i])

    def cover(self):
        """Return the coverage counters, including frames by kind and role changes."""
        cdef int i, j
        table = dict(self.counts)
        for i in range(1, FRAMES):
            table["frame: " + KINDS[i]] = self.heard[i]
        for i in range(4):
            for j in range(4):
                if i != j:
                    table[f"role: {ROLES[i]} -> {ROLES[j]}"] = self.roles[i][j]
        table["log cut"] = self.checks.cuts
        table["log compacted"] = self.compacted
        table["segment recycled"] = self.recycled
        table["election by all, marked"] = self.checks.by_all
        table["committed entries that no disk had"] = self.checks.lost_writes
        return table

    def close(self):
        """Kill all running nodes and drop the pending events."""
        for i in range(len(self.nodes)):
            if self.nodes[i].alive:
                self.kill(i)
        self.clear()

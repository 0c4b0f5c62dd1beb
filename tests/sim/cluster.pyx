"""Clients of the simulated cluster, the check for stale responses, and accessors for tests."""
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport int64_t, uint64_t

from dengine._core.base.interfaces cimport (CONFLICT, EVENTUAL, MALFORMED, MISSING, NOT_PROPOSED,
                                            NO_MEMORY, NO_SPACE, OK, OVERLOADED, RENEWAL,
                                            STATUSES, UNKNOWN, Item, Outcome)
from dengine._core.disk.preallocation cimport Segment
from dengine._core.disk.record cimport ENTRY_SWITCH, ENTRY_SWITCH3, ENTRY_TICK
from dengine._core.disk.segments cimport offset_of
from dengine._core.node cimport inbound as frames
from dengine._core.node.driver cimport Driver
from dengine._core.raft.members cimport ConfigEntry, slot_in
from dengine._core.raft.messages cimport LEADER
from dengine._core.raft.raft cimport Raft
from dengine._core.raft.wire cimport FRAME_BYE, FRAME_OK, Frame, frame_check
from dengine._core.snapshot.metadata cimport engine_encode
from dengine._core.store.command cimport (BATCH, COMMAND_HEADER, DELETE, DELETE_IF, EXISTS, GET,
                                          GRANT, IS_REVISION, LOCK, MACHINE_COMMAND, PUT, PUT_IF,
                                          REVOKE, TXN, encode_delete, encode_delete_if,
                                          encode_grant, encode_in_session, encode_machine_command,
                                          encode_put, encode_put_if, encode_revoke, encode_switch,
                                          has_key)
from dengine._core.store.idempotency cimport CHUNK, PinnedResults, Idempotency, CachedResult
from dengine._core.store.kv cimport KV
from dengine._core.store.leases cimport Leases
from dengine._core.store.txn_codec cimport TIME_BYTES
from dengine._core.store.txn_builder cimport with_idempotency_key
from tests.sim.disk_tracker cimport crc_of, entry_of, needs_switch
from tests.sim.events cimport EV_CLIENT
from tests.sim.leases cimport Table
from tests.sim.memfs cimport clock_us
from tests.sim.network cimport MemLink
from tests.sim.nodes cimport SimNode

import struct

from dengine._core.base.interfaces import Status
from dengine._core.calls import writes
from dengine._core.node.status import report
from dengine._core.store.txn_builder import build_txn
from tests.sim.checks import Violation
from tests.sim.nodes import PATH
from tests.sim.views import encode_batch

WORDS = {each: each.name.lower().replace("_", " ") for each in Status if each < STATUSES}
cdef enum:
    LARGE = 600 << 10           # maximum value size; large values are not written inline
    LATE = 3                    # entries by which a settled follower may lag
    EXPIRES_MS = 1500           # for the keyed writes of the load; short, so that some are late


cdef class Client(Waiter):
    cdef int done(self, const Outcome *outcome) except -1:
        cdef Cluster cluster = self.cluster
        cdef KV kv = (<SimNode>cluster.nodes[self.node]).driver.core.kv
        cdef int status = outcome.status
        cdef uint64_t revision = outcome.revision
        cdef const Item *item = NULL
        self.number = outcome.number
        if self.kind == LOCK:
            self.revision = revision
        if (self.kind in (GRANT, REVOKE, LOCK) or self.rule == RENEWAL
                or self.kind == TXN and self.arguments is None):
            self.status = status
            self.ended_us = cluster.now_us
            (<SimNode>cluster.nodes[self.node]).open.pop(id(self), None)
            if self.rule == RENEWAL and status == OK:
                self.there = existing_leases(self.key, (
                    <SimNode>cluster.nodes[self.node]).driver.core.state.leases)
            return 0
        if self.op == GET and status == OK:     # the read may be served now
            item = kv.get(PyBytes_AS_STRING(self.key), <unsigned>PyBytes_GET_SIZE(self.key))
            status = MISSING if item == NULL else OK
            revision = kv.revision
        self.status = status
        self.revision = revision
        self.ended_us = cluster.now_us
        cluster.responses[status] += 1
        (<SimNode>cluster.nodes[self.node]).open.pop(id(self), None)
        if status <= CONFLICT:
            if self.kind == GET:
                self.value = None if item == NULL else PyBytes_FromStringAndSize(
                    item.data + item.key_size, item.value_size)
                cluster.revisions[self.key_text] = 0 if item == NULL else item.mod_revision
            elif self.kind == BATCH:
                for key, value in self.changes:
                    cluster.revisions[key] = 0 if value is None else revision
            elif self.kind == TXN:
                self.result = writes.txn(*self.arguments).result(writes.TxnResult(
                    status == OK, revision, outcome.number, self.results))
            elif status == OK:
                cluster.revisions[self.key_text] = (
                    revision if self.kind == PUT or self.kind == PUT_IF else 0)
            if revision < self.floor and status != CONFLICT and not self.keyed and not (
                    self.kind == GET and self.rule == EVENTUAL):
                raise Violation(
                    f"{self!r} is stale: {self.floor} had been seen before it began")
            if status != CONFLICT and revision > cluster.seen:
                cluster.seen = revision
        if cluster.event_log is not None:
            cluster.log_event(f"{self.describe()}: {self.outcome()}")
        return 0 if self.session is None else self.session.on_response(self)

    def fail_over(self):
        """Mark the request as one from a client that can go to another node."""
        self.can_fail_over = True
        return self

    def describe(self):
        """Describe the request and its node."""
        value = b"=" + self.value[:20] if self.kind == PUT or self.kind == PUT_IF else b""
        return f"{self.name()} {(self.key_text + value).decode()} at node {self.node + 1}"

    def outcome(self):
        """Describe the response."""
        if self.status < 0:
            return "no response yet"
        if self.status == OK and self.kind == GET:
            return f"{self.value[:20].decode()}, revision {self.revision}"
        if self.status <= CONFLICT:
            return f"{WORDS[self.status]}, revision {self.revision}"
        return WORDS[self.status]

    def name(self):
        """Return the kind of request."""
        return {GET: ("linearizable read", "lease read", "eventual read", "renewal")[self.rule],
                PUT: "put", DELETE: "delete", PUT_IF: "put if", DELETE_IF: "delete if",
                BATCH: "batch", TXN: "transaction", GRANT: "grant", REVOKE: "revoke",
                MACHINE_COMMAND: "machine command", LOCK: "lock"}[self.kind]

    def __repr__(self):
        return (f"<{self.name()} {self.key_text} {(self.value or b'')[:20]} "
                f"at node {self.node + 1}, "
                f"{self.began_us}..{self.ended_us}: status {self.status} revision {self.revision}>")


cdef list existing_leases(bytes ids, Leases leases):
    """Return those of the encoded lease IDs that exist."""
    found = [int.from_bytes(ids[i:i + 8], "little") for i in range(0, len(ids), 8)]
    return [id for id in found if leases.find(id) != NULL]


cdef Client set_transaction(Client x, list compare, list then, list otherwise):
    """Make `x` a request for this transaction."""
    x.arguments = compare, then, otherwise
    x.changes = [(step["put"]["key"], step["put"]["value"]) for steps in x.arguments[1:]
                 for step in steps if "put" in step]
    x.key_text = b" ".join([k + b"=" + v for k, v in x.changes])
    x.command = build_txn(*x.arguments)
    x.body = x.command[COMMAND_HEADER:-TIME_BYTES]
    return x


cdef class Session:
    cdef int send_next(self) except -1:
        """Submit the next request, chosen from the seed."""
        cdef Cluster c = self.cluster
        cdef SimNode node
        cdef Client x
        cdef bytes key
        cdef uint64_t kind = c.draw(50), timeout = 100_000 + c.draw(100_000)
        if c.now_us >= c.until_us:
            return 0
        if c.draw(10) == 0:
            self.node = <int>c.draw(len(c.nodes))
            timeout = 1_000_000 + c.draw(4_000_000)
        node = <SimNode>c.nodes[self.node]
        if not node.alive:                      # its connection was refused
            self.node = <int>c.draw(len(c.nodes))
            return c.push(c.now_us + c.about(c.think_us) + 1000, EV_CLIENT, -1, 0, self)
        key = b"k%d" % c.draw(c.keys)
        if <int>c.draw(100) >= c.write_percent:
            x = c.new_client(self.node, key, GET, <int>c.draw(3), timeout)
            x.key, x.policy = key, x.rule
        elif c.batch_percent and <int>c.draw(100) < c.batch_percent:
            x = self.batch(timeout)
        elif c.txn_percent and <int>c.draw(100) < c.txn_percent:
            x = self.transaction(timeout)
        elif kind < 30:
            x = c.new_client(self.node, key, PUT, 0, timeout)
            c.writes += 1
            x.value = b"w%d" % c.writes
            if c.large and c.draw(200) == 0:
                x.value += b"." * c.draw(LARGE)
            x.command = encode_put(key, x.value)
        elif kind < 40:
            x = c.new_client(self.node, key, PUT_IF, 0, timeout)
            c.writes += 1
            x.value = b"w%d" % c.writes
            x.compare = EXISTS if c.draw(4) == 0 else IS_REVISION
            x.against = c.revisions.get(key, 0) if x.compare == IS_REVISION else 0
            x.command = encode_put_if(key, x.value, x.compare, x.against)
        elif kind < 45:
            x = c.new_client(self.node, key, DELETE, 0, timeout)
            x.command = encode_delete(key)
        else:
            x = c.new_client(self.node, key, DELETE_IF, 0, timeout)
            x.compare, x.against = IS_REVISION, c.revisions.get(key, 0)
            x.command = encode_delete_if(key, x.compare, x.against)
        if x.kind != GET and <int>c.draw(100) < c.keyed_percent:
            c.keys_used += 1
            x.keyed = True
            x.command = with_idempotency_key(x.command, b"%d" % c.keys_used)
        elif c.session_percent and x.kind != GET and <int>c.draw(100) < c.session_percent:
            self.sequence += 1
            x.keyed = True
            fields = struct.pack("<3Q", self.number + 1, self.sequence, 0)
            x.command = encode_in_session(x.command, len(x.command), fields)
        self.current = x
        x.session, x.can_fail_over = self, self.number % 2     # odd ones are like HTTP clients
        c.submit(x)
        if x.keyed and c.draw(20) == 0:         # a concurrent duplicate, as from a proxy
            x.repeated = True
            c.submit(self.copy(x, self.node))
        if c.draw(50) == 0 and self.current is x:               # the client abandons the request
            c.count("client gave up")
            self.current = None
            return c.push(c.now_us + c.about(c.think_us), EV_CLIENT, -1, 0, self)
        return 0

    cdef Client batch(self, uint64_t timeout_us):
        """Return a random batch, which may change a key twice."""
        cdef Cluster c = self.cluster
        cdef Client x = c.new_client(self.node, b"", BATCH, 0, timeout_us)
        cdef uint64_t _
        c.count("batch")
        x.changes = []
        for _ in range(1 + c.draw(5)):
            c.writes += 1
            x.changes.append((b"k%d" % c.draw(c.keys), b"w%d" % c.writes if c.draw(3) else None))
        x.key_text = b" ".join([k + b"=" + (v or b"") for k, v in x.changes])
        x.command = encode_batch(x.changes)
        return x

    cdef Client transaction(self, uint64_t timeout_us):
        """Return a random transaction that compares with the last revisions seen."""
        cdef Cluster c = self.cluster
        cdef Client x = c.new_client(self.node, b"", TXN, 0, timeout_us)
        cdef bytes key
        cdef uint64_t _
        c.count("transaction")
        compare = []
        for _ in range(c.draw(3)):
            key = b"k%d" % c.draw(c.keys)
            compare.append({"key": key, "revision": c.revisions.get(key, 0)})
        if c.draw(3) == 0:
            compare.append({"prefix": b"k", "newest": {"<": c.seen + c.draw(3)}})
        return set_transaction(x, compare, self.steps(4, False), self.steps(2, False))

    cdef list steps(self, int most, bint nested):
        """Return random operations: puts of unique values, counters, deletes and reads."""
        cdef Cluster c = self.cluster
        cdef list found = []
        cdef uint64_t _, kind
        cdef bytes key
        for _ in range(c.draw(most + 1)):
            kind = c.draw(10)
            key = b"k%d" % c.draw(c.keys)
            if c.touches and c.draw(10) == 0:
                c.count("touch")
                found.append({"touch": {"key": key}})
            elif kind < 4:
                c.writes += 1
                found.append({"put": {"key": key, "value": b"w%d" % c.writes}})
            elif kind < 6:
                found.append({"add": {"key": b"n%d" % c.draw(3), "n": 1 + c.draw(3)}})
            elif kind == 6:
                found.append({"delete": {"key": key}})
            elif kind == 7:
                found.append({"items": {"prefix": b"k", "limit": 3}})
            elif kind == 8:
                found.append({"delete_range": {"start": key, "limit": 1 + c.draw(3)}})
            elif not nested:
                found.append({"txn": {"compare": [{"key": key, "exists": True}],
                                      "then": [{"count": {"prefix": b"k"}}, *self.steps(1, True)]}})
        return found

    cdef int on_response(self, Client x) except -1:
        cdef Cluster c = self.cluster
        if self.current is not x:
            return 0
        self.current = None
        if (not (x.status in (NOT_PROPOSED, NO_SPACE, OVERLOADED, NO_MEMORY)
                 or (x.keyed and x.status in (UNKNOWN, OK)))
                or c.draw(2 if x.status else 20) or c.now_us >= c.until_us):
            return c.push(c.now_us + c.about(c.think_us), EV_CLIENT, -1, 0, self)
        return c.push(c.now_us + 1 + c.draw(20_000), EV_CLIENT, -1, 0, x)

    cdef int retry(self, Client x) except -1:
        """Retry on a random node. `x` either was not proposed or is deduplicated."""
        cdef Cluster c = self.cluster
        cdef Client y
        self.node = <int>c.draw(len(c.nodes))
        if not (<SimNode>c.nodes[self.node]).alive or c.now_us >= c.until_us:
            return self.send_next()
        c.count("client repeated")
        y = self.copy(x, self.node)
        x.repeated = True
        self.current = y
        c.submit(y)
        return 0

    cdef Client copy(self, Client x, int node):
        cdef Client y = self.cluster.new_client(node, x.key_text, x.kind, 0, 200_000)
        y.value, y.changes, y.compare, y.against = x.value, x.changes, x.compare, x.against
        y.arguments, y.body = x.arguments, x.body
        y.command = bytes(bytearray(x.command))     # submitting stamps the bytes in place
        y.keyed = y.repeated = x.keyed
        y.session = self
        return y


cdef class Cluster(AdminCluster):
    def __init__(self, seed, nodes=3, strategy=0, **options):
        """`options` override fields of datadir.Setup."""
        super().__init__(seed, nodes, strategy, **options)
        self.clients = []
        self.sessions = []
        self.revisions = {}
        self.keys = 8
        self.write_percent = 50
        self.think_us = 5_000

    def load(self, int sessions):
        """Start this many sessions, which send requests until `until_us`."""
        cdef Session s
        cdef int i
        for i in range(sessions):
            s = Session()
            s.cluster, s.number, s.node = self, i, i % len(self.nodes)
            self.sessions.append(s)
            self.push(self.now_us + self.draw(200_000), EV_CLIENT, -1, 0, s)

    cdef int client_next(self, object what) except -1:
        if isinstance(what, Session):
            return (<Session>what).send_next()
        return (<Client>what).session.retry(<Client>what)

    def put(self, int node, bytes key not None, bytes value not None,
            uint64_t timeout_us=5_000_000, bytes idempotency=None, bint repeated=False,
            uint64_t expires_ms=0):
        """Submit a put to the node. Set `repeated` if another attempt of it may be applied."""
        cdef Client c = self.new_client(node, key, PUT, 0, timeout_us)
        c.value = value
        c.command = encode_put(key, value)
        if idempotency is not None:
            c.command = with_idempotency_key(c.command, idempotency)
            c.keyed = True
        c.repeated = repeated
        c.expires_ms = expires_ms
        return self.submit(c)

    def delete(self, int node, bytes key not None, uint64_t timeout_us=5_000_000):
        """Submit a delete."""
        cdef Client c = self.new_client(node, key, DELETE, 0, timeout_us)
        c.command = encode_delete(key)
        return self.submit(c)

    def grant(self, int node, uint64_t ttl_ms, uint64_t lease=0, uint64_t timeout_us=5_000_000):
        """Submit a lease grant. The client's `number` receives the lease ID."""
        cdef Client c = self.new_client(node, b"", GRANT, 0, timeout_us)
        c.command = encode_grant(lease, ttl_ms)
        return self.submit(c)

    def lock(self, int node, bytes key not None, uint64_t lease, uint64_t ttl_ms,
             uint64_t timeout_us=5_000_000, bytes idempotency=None):
        """Submit a lock's key with a new lease. The client's `number` is 0 if the key is first."""
        cdef Client c = self.new_client(node, key, LOCK, 0, timeout_us)
        c.command = writes.lock(key, key, lease, ttl_ms / 1000.0).command
        if idempotency is not None:
            c.command = with_idempotency_key(c.command, idempotency)
            c.keyed = True
        return self.submit(c)

    def revoke(self, int node, uint64_t lease, uint64_t timeout_us=5_000_000):
        """Submit a lease revocation."""
        cdef Client c = self.new_client(node, b"", REVOKE, 0, timeout_us)
        c.command = encode_revoke(lease)
        return self.submit(c)

    def txn(self, int node, list compare not None, list then not None, list otherwise not None,
            uint64_t timeout_us=5_000_000):
        """Submit a transaction. The client's `result` receives the result."""
        return self.submit(set_transaction(self.new_client(node, b"", TXN, 0, timeout_us),
                                           compare, then, otherwise))

    def write(self, int node, bytes command not None, uint64_t timeout_us=5_000_000):
        """Submit an encoded transaction."""
        cdef Client c = self.new_client(node, b"", TXN, 0, timeout_us)
        c.command = command
        return self.submit(c)

    def machine_command(self, int node, bytes order not None, uint64_t timeout_us=5_000_000):
        """Submit a state machine command."""
        cdef Client c = self.new_client(node, b"", MACHINE_COMMAND, 0, timeout_us)
        c.command = encode_machine_command(order)
        return self.submit(c)

    def renew(self, int node, leases, uint64_t timeout_us=5_000_000):
        """Submit lease renewals. The client's `there` receives the leases that still exist."""
        cdef Client c = self.new_client(node, b"", GET, RENEWAL, timeout_us)
        c.key = b"".join([int(lease).to_bytes(8, "little") for lease in leases])
        c.policy = RENEWAL
        return self.submit(c)

    def leases(self, int node):
        """Check the node's lease table, and return (TTL, deadline, key count) by ID."""
        cdef Table t = Table()
        t.leases = (<SimNode>self.nodes[node]).driver.core.state.leases
        return t.check()

    def time(self, int node):
        """Return the node's replicated time in ms."""
        return (<SimNode>self.nodes[node]).driver.core.state.clock.now_ms

    def remaining_ms(self, int node, uint64_t lease):
        """Return the time that the node reports as left of a lease."""
        return self.leases(node)[lease][1] - (<SimNode>self.nodes[node]).driver.core.time_ms()

    def switch(self, int version):
        """Make an old leader raise the cluster version, as a release before 0.10 would."""
        cdef Driver driver = (<SimNode>self.nodes[self.leader()]).driver
        cdef bytes payload = encode_switch(version)
        kind = ENTRY_SWITCH if version == 2 else ENTRY_SWITCH3 + version - 3
        driver.core.log.append(driver.core.raft.term, kind, payload, len(payload))
        driver.core.raft.propose(1)
        driver.schedule()

    def cluster_version(self, int node):
        """Return the cluster version that the node has applied."""
        return (<SimNode>self.nodes[node]).driver.core.state.cluster_version

    def get(self, int node, bytes key not None, int policy, uint64_t timeout_us=5_000_000):
        """Submit a read."""
        cdef Client c = self.new_client(node, key, GET, policy, timeout_us)
        c.key = key
        c.policy = policy
        return self.submit(c)

    cdef Client new_client(self, int i, bytes key, int op, int policy, uint64_t timeout_us):
        cdef SimNode node = <SimNode>self.nodes[i]
        cdef Client c = Client()
        c.cluster = self
        c.node = i
        c.op = op
        c.kind = op
        c.rule = policy
        c.key_text = key
        c.status = -1
        c.floor = self.seen
        c.began_us = self.now_us
        c.deadline_us = clock_us(&node.disk.state.clock) + timeout_us
        return c

    cdef Client submit(self, Client c):
        cdef SimNode node = <SimNode>self.nodes[c.node]
        cdef Outcome refused
        self.clients.append(c)
        node.open[id(c)] = c
        if c.session is not None and c.command is not None and has_key(c.command):
            c.expires_ms = node.driver.requests.deadlines.connected_ms() + EXPIRES_MS
        if self.event_log is not None:
            self.log_event(f"{c.describe()}: asked")
        if (node.old and node.driver.core.state.cluster_version == 1 and c.command is not None
                and needs_switch(c.command, len(c.command))):
            refused.status = MALFORMED          # cluster version 1 has no such command
            refused.revision = refused.number = 0
            c.done(&refused)
        else:
            node.driver.submit(c)
        return c

    def receive(self, int node, int peer, bytes data not None):
        """Deliver one frame from `peer` to `node`. Return the reason if it is refused."""
        cdef Frame f
        cdef size_t used
        cdef SimNode n = <SimNode>self.nodes[node]
        if frame_check(data, len(data), &f, &used) != FRAME_OK:
            return "no frame"
        if f.kind == FRAME_BYE:
            return frames.on_bye(n.driver, peer + 1, n.driver.core.contacts[peer].incarnation, &f)
        return frames.receive(n.driver, peer, &f)

    def seats(self, int i):
        """Return whether the leader lists node i, with its current directory, as a member."""
        cdef int leader = self.leader()
        return leader >= 0 and self.is_member((<SimNode>self.nodes[leader]).driver, i)

    # ------------------------------------------------------------------------- accessors for tests
    def cover(self):
        """Return the coverage counters, including responses by status."""
        table = super().cover()
        for status, words in WORDS.items():
            table["answer: " + words] = self.responses[status]
        return table

    def leader(self):
        """Return the running leader with the highest term, or -1."""
        cdef SimNode node
        cdef int best = -1
        cdef uint64_t term = 0
        cdef Raft raft
        for node in self.nodes:
            raft = node.driver.core.raft if node.alive else None
            if raft is not None and raft.role == LEADER and raft.term > term:
                term = raft.term
                best = node.index
        return best

    def settled(self):
        """Return whether all members are running, connected and up to date with the leader.

        No request may be pending, and every node with free disk space must have noticed it.
        """
        cdef SimNode node, other
        cdef MemLink link
        cdef Driver top
        cdef list members
        cdef int leader = self.leader()
        cdef bint full = False
        if leader < 0:
            return False
        top = (<SimNode>self.nodes[leader]).driver
        members = [self.nodes[i] for i in range(len(self.nodes)) if self.is_member(top, i)]
        if top.membership.in_progress:
            return False
        for node in self.nodes:
            if node.alive and node.open:
                return False
        for node in members:
            if not node.alive:
                return False
            for other in members:
                link = node.links[other.index]
                if other is not node and (link is None or link.broken or not link.up):
                    return False
        for node in members:
            full |= node.driver.core.prealloc.full
            if node.driver.core.prealloc.full and node.disk.state.space == <uint64_t>-1:
                return False                    # it has not noticed the free space yet
        if full != (top.core.raft.full_slots != 0):
            return False
        for node in members:
            if not node.driver.core.writes.ready or not self.up_to_date(node.driver, top):
                return False
        return top.core.raft.has_valid_lease(self.clock(leader))

    cdef bint is_member(self, Driver top, int i) except -1:
        """Return whether `top` lists node i, with its current directory, as a member."""
        cdef int slot = slot_in(&top.core.members, i + 1)
        return slot >= 0 and top.core.members.flags[slot] and (
            top.core.members.incarnation[slot] == (<SimNode>self.nodes[i]).setup.incarnation)

    cdef bint up_to_date(self, Driver driver, Driver top) except -1:
        """Return whether the node has applied all but a few time ticks, which never stop."""
        cdef uint64_t index
        if top.core.log.last > driver.core.state.applied + LATE:
            return False
        for index in range(driver.core.state.applied + 1, top.core.log.last + 1):
            if top.core.log.segments.containing(index) == NULL or (
                    entry_of(top.core.log, index).kind != ENTRY_TICK):
                return False
        return True

    def clock(self, int i):
        """Return the time on node i's clock."""
        return clock_us(&(<SimNode>self.nodes[i]).disk.state.clock)

    def set_clock(self, int i, uint64_t offset_us, int64_t drift_ppm):
        """Set the offset and drift of node i's clock, before it starts."""
        (<SimNode>self.nodes[i]).disk.state.clock.offset_us = offset_us
        (<SimNode>self.nodes[i]).disk.state.clock.drift_ppm = drift_ppm

    def crc(self, int i, uint64_t index):
        """The crc of an entry of node i."""
        return crc_of((<SimNode>self.nodes[i]).driver.core.log, index)

    def place(self, int i, uint64_t index):
        """(epoch of the segment, offset) of an entry of node i."""
        cdef const Segment *s = (<SimNode>self.nodes[i]).driver.core.log.segments.containing(index)
        return s.epoch, offset_of(s, index)

    def first(self, int i):
        """The oldest entry in the log of node i."""
        return (<SimNode>self.nodes[i]).driver.core.log.first()

    def is_healthy(self):
        """Return whether all members are running and no node is recovering."""
        cdef SimNode node
        for node in self.nodes:
            if (self.checks.is_member(node.setup.incarnation) if not node.alive
                    else node.driver.core.raft.recovering):
                return False
        return True

    def synced(self, int i):
        """The last entry of node i that is on its disk."""
        return (<SimNode>self.nodes[i]).driver.core.log.synced

    def with_sessions(self, int i):
        """Return the nodes that have a session in the state of node i."""
        cdef Driver driver = (<SimNode>self.nodes[i]).driver
        return sorted(driver.core.state.sessions.table[j].node - 1
                      for j in range(driver.core.state.sessions.count))

    def visit(self, int i, int visitor):
        """Admit a non-member at node i as if it had recently been a member. Return its slot."""
        cdef Driver driver = (<SimNode>self.nodes[i]).driver
        return driver.membership.admit(visitor + 1, driver.core.raft.config_index + 1)

    def same_results(self, int i, int j):
        """Return whether two nodes cache the same results, by session and by idempotency key.

        One node may already have evicted keys that the other still has.
        """
        cdef Driver a = (<SimNode>self.nodes[i]).driver, b = (<SimNode>self.nodes[j]).driver
        cdef Idempotency x = a.core.state.idempotency, y = b.core.state.idempotency
        cdef uint64_t n = min(x.count(), y.count())
        return sessions_of(a) == sessions_of(b) and newest(x, n) == newest(y, n)

    def snapshots(self, int i):
        """The names of the complete snapshots of node i, oldest first."""
        return [n for n in (<SimNode>self.nodes[i]).disk.names(f"{PATH}/snapshot")
                if n.endswith(".snap")]

    def failed(self, int i):
        """The error that stopped node i, or None."""
        return (<SimNode>self.nodes[i]).driver.core.failed

    def commands(self):
        """(index, payload) of every committed command; see `history.Commands`."""
        return self.checks.commands

    def configs(self):
        """(index, {incarnation: id}) of every committed configuration."""
        return self.checks.configs

    def items(self, int i):
        """All keys and values of node i."""
        return dict((<SimNode>self.nodes[i]).driver.core.kv.pin().scan())

    def states(self):
        """Return each node's status report, or None for a dead node."""
        return [report(n.driver) if n.alive else None for n in self.nodes]


cdef bytes sessions_of(Driver driver):
    """Return the sessions in snapshot encoding, without the time and the node-local index up to
    which state machines were saved."""
    cdef bytes engine = engine_encode(ConfigEntry(0, b""), driver.core.state)
    return engine[:len(engine) - 32]


cdef bytes newest(Idempotency known, uint64_t count):
    cdef PinnedResults answers = known.pin()
    cdef const CachedResult *kept
    cdef uint64_t n
    cdef list parts = []
    answers.at = answers.next - count
    n = answers.take(CHUNK, &kept)
    while n:
        parts.append((<const char *>kept)[:n * sizeof(CachedResult)])
        n = answers.take(CHUNK, &kept)
    return b"".join(parts)

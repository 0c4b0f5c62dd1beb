"""A clock, a resolver and sockets for a client, with simulated nodes, a proxy and another cluster.

One seed decides everything. Nodes share their data, as consensus is not under test here.
"""

import errno
import heapq
import itertools
import random
import re
import socket
from collections import Counter
from functools import partial

import msgspec

from dengine.client._network import Network

RETENTION_S = 55.0  # of idempotency keys
VALID_S = 41  # of a deadline
LATE_S = 15.0  # a node drops a request that has waited longer
REUSE_S = 1.5  # before an address gets a new owner
PORT = 8081
FAULTS = ("dead", "frozen", "slow", "lossy", "no leader", "unknown", "full", "busy", "gone")


def response(status, body, **headers):
    body = body if isinstance(body, bytes) else msgspec.json.encode(body)
    lines = "".join(f"{name.replace('_', '-')}: {value}\r\n" for name, value in headers.items())
    return f"HTTP/1.1 {status} X\r\n{lines}Content-Length: {len(body)}\r\n\r\n".encode() + body


class Cluster:
    def __init__(self, world, name):
        self.world, self.name, self.leader = world, name, 1
        self.applied = Counter()  # by path
        self.keys = {}  # until when each is remembered
        self.transactions = 0
        self.header = name.encode().hex()

    def result(self, body, **headers):
        return response(200, body, Dengine_Revision=1, Dengine_Cluster=self.header, **headers)

    def apply(self, path, key):
        if self.keys.get(key, 0) <= self.world.time:
            self.keys[key] = self.world.time + RETENTION_S
            self.applied[path] += 1


class Node:
    fault = None

    def __init__(self, cluster, id):
        self.world, self.cluster, self.id = cluster.world, cluster, id

    def serve(self, request, reply, since=None):
        """Call `reply` with a response, or with None to reset the connection."""
        world, cluster, fault = self.world, self.cluster, self.fault
        method, path, *_ = request.decode().split(" ")
        since = world.time if since is None else since
        if fault in ("frozen", "gone"):
            if world.time < since + LATE_S:
                world.later(0.5, self.serve, request, reply, since)
        elif fault == "dead":
            reply(None)
        elif not re.search(rb"Cluster: (any|%b)\r" % cluster.header.encode(), request):
            reply(response(503, {"code": "other_cluster"}, Retry_After=1))
        elif path.endswith("?reach"):
            reply(response(400, {"code": "bad_query"}))
        elif path == "/leader":
            role = {"id": self.id, "is_leader": self.id == cluster.leader, "consistency": "lease"}
            reply(response(200, role | {"leader_process": f"{cluster.name} {cluster.leader}"}))
        elif path == "/limits":
            limits = {"key_bytes": 4096, "consistency": "linearizable"}
            offer = {"Dengine_Deadline": f"{world.time + VALID_S:.0f}; max-age=11"}
            reply(cluster.result(limits, **({} if fault == "no leader" else offer)))
        elif (given := re.search(rb"Deadline: (\d+)", request)) and int(given[1]) <= world.time:
            reply(response(503, {"code": "not_proposed", "cause": "deadline_passed"}))
        elif fault == "no leader":
            world.later(5.0, reply, response(503, {"code": "not_proposed"}))
        elif fault == "busy":
            reply(response(503, {"code": "not_proposed"}, Retry_After=1))
        elif fault == "full" and method == "PUT":
            reply(response(507, {"code": "no_space"}))
        else:
            if method == "PUT":
                cluster.apply(path, request.partition(b"Idempotency-Key: ")[2][:32])
            number = path.rpartition("/kv/")[2]
            body = {"revision": int(number)} if method == "PUT" else number.encode()
            if path == "/txn":
                cluster.transactions += 1
                reads = msgspec.json.decode(request.partition(b"\r\n\r\n")[2])["then"]
                body = {"results": [{"value": each["get"]["key"], "revision": 1} for each in reads]}
            result = cluster.result(body)
            if fault == "unknown":
                result = response(504, {"code": "outcome_unknown"})
            delay = world.random.uniform(0.3, 4) if fault == "slow" else 0.001
            world.later(delay, reply, None if fault == "lossy" else result)


class Proxy:
    """Tries a second node after a reset or two seconds, and lower-cases the names of headers."""

    fault = None

    def __init__(self, world):
        self.world = world

    def serve(self, request, reply, is_retry=False):
        def forward(result):
            if done:
                return
            done.append(True)
            if result is not None:
                head, _, body = result.partition(b"\r\n\r\n")
                status, _, headers = head.partition(b"\r\n")
                headers += b"\r\nIdempotency-Key: echoed" * is_retry
                reply(b"%b\r\n%b\r\n\r\n%b" % (status, headers.lower(), body))
            elif is_retry:
                reply(response(502, b"<html>"))
            else:
                self.serve(request, reply, is_retry=True)

        done = []
        self.world.random.choice(self.world.nodes).serve(request, forward)
        self.world.later(6.0 if is_retry else 2.0, forward, None)


class Socket:
    """The client's end of a connection, or of its subscription to a lookup."""

    def __init__(self, world, ip=None):
        self.world, self.fd, self.ip = world, next(world.descriptors), ip
        self.server = world.owners.get(ip)
        self.incoming = []  # None resets the connection, and b"" closes it
        self.request = b""
        self.is_waiting = False  # for a response
        self.is_excused = None  # for reaching the other cluster; known with the first request
        self.resolver_was_down = world.resolver_was_down
        self.lingers = True  # the kernel would go on sending after a close
        world.sockets[self.fd] = self

    def fileno(self):
        return self.fd

    def is_writable(self):
        return self.server is None or self.server.fault != "gone"

    def getsockopt(self, *_):
        return 0

    def setsockopt(self, level, option, value):
        self.lingers = option != socket.SO_LINGER

    def send(self, data):
        world = self.world
        if self.server is None or self.server.fault == "dead":
            raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
        if self.is_excused is None and not self.is_writable():
            raise BlockingIOError
        assert not self.is_waiting, "a connection with a request in flight was used again"
        count = len(data) if world.random.random() < 0.9 else len(data) // 2 + 1
        self.request += bytes(data[:count])
        if count == len(data):
            request, self.request, self.is_waiting = self.request, b"", True
            is_probe = request.startswith(b"GET /leader")
            if self.is_excused is None:
                self.is_excused = self.resolver_was_down and not is_probe
            if not is_probe:
                world.on_request(self, request)
            world.later(0.0005, self.server.serve, request, self.deliver)
        return count

    def deliver(self, data):
        cut = self.world.random.randrange(1, len(data)) if data else 0
        if cut and self.world.random.random() < 0.2:
            self.incoming.append(data[:cut])
            self.world.later(0.001, self.end_response, data[cut:])
        else:
            self.end_response(data)

    def end_response(self, data):
        self.incoming.append(data)
        self.is_waiting = False

    def recv(self, _):
        if not self.incoming:
            raise BlockingIOError
        if (data := self.incoming.pop(0)) is None:
            raise ConnectionResetError(errno.ECONNRESET, "Connection reset")
        return data

    def close(self):
        if self.world.sockets.pop(self.fd, None):
            assert not (self.is_waiting and self.lingers), "an abandoned request was not reset"


class Lookup:
    has_ended = False

    def __init__(self, world, host, report):
        self.world, self.host, self.report, self.sockets = world, host, report, []
        world.later({"silent": 10.0, "slow": 0.05}.get(world.resolver, 0.001), self.end)

    def subscribe(self):
        self.sockets.append(Socket(self.world))
        return self.sockets[-1]

    def end(self):
        if self.world.resolver in ("silent", "failing"):
            self.report(socket.gaierror(socket.EAI_AGAIN, "Temporary failure"))
        elif found := self.world.resolve(self.host):
            self.report([(socket.AF_INET, (ip, PORT)) for ip in found])
        else:
            self.report(socket.gaierror(socket.EAI_NONAME, "Name not known"))
        self.has_ended = True
        for each in self.sockets:
            each.incoming.append(b"")


class World(Network):
    """The names n1 to n3 resolve to one node each, `nodes` to all, and `proxy` to the proxy."""

    def __init__(self, seed):
        self.random, self.time, self.events = random.Random(seed), 1000.0, []
        self.descriptors = itertools.count(1 << 20)  # above those of a real event loop
        self.numbers, self.sockets = itertools.count(1), {}
        self.own, self.other = Cluster(self, "own"), Cluster(self, "other")
        self.nodes = [Node(self.own, id) for id in (1, 2, 3)]
        self.owners = {"192.0.2.0": Proxy(self)}
        self.names = {"proxy": "192.0.2.0"}
        for node in self.nodes:
            self.place(node)
        self.resolver, self.resolver_was_down = None, False
        self.pause_chance = self.paused_s = 0.0  # of the client's process
        self.requests = []  # when each was sent, and to which server

    # ------------------------------------------------------------------------ the client's network
    def client_of(self, kind, *arguments):
        """Return a Client or an AsyncClient that uses this network."""
        client = kind.__new__(kind)
        client._network = self
        client.__init__(*arguments)
        return client

    def now(self):
        return self.time

    wall_time = now

    def connect(self, family, address):
        return Socket(self, address[0])

    def look_up(self, host, port, names, report):
        return Lookup(self, host, report)

    def poller(self, fd):
        return partial(self.wait, [fd], [])

    def wait(self, readers, writers, seconds):
        def is_ready():
            for fd in readers:
                if self.sockets[fd].incoming:
                    return True
            return bool(writers) and any(self.sockets[fd].is_writable() for fd in writers)

        if seconds:
            self.sleep(seconds + 1e-6, is_ready)
            if self.random.random() < self.pause_chance:
                self.paused_s += (pause := self.random.choice([0.5, 5, 40]))
                self.sleep(pause)
        return is_ready()

    # -------------------------------------------------------------------------------------- events
    def later(self, seconds, function, *args):
        heapq.heappush(self.events, (self.time + seconds, next(self.numbers), function, args))

    def sleep(self, seconds, is_woken=bool):
        end = self.time + seconds
        while not is_woken():
            if not self.events or self.events[0][0] > end:
                self.time = end
                return
            self.time, _, function, args = heapq.heappop(self.events)
            function(*args)

    def on_request(self, sock, request):
        self.requests.append((self.time, sock.server))
        if getattr(sock.server, "cluster", None) is self.other:
            assert sock.is_excused, f"the other cluster got {request!r}"

    def resolve(self, host):
        found = [ip for name, ip in self.names.items() if name == host or host == "nodes" != name]
        found = [ip for ip in found if host == "proxy" or ip != self.names["proxy"]]
        return self.random.sample(found, len(found))

    def set_resolver(self, state):
        self.resolver = state
        self.resolver_was_down |= state in ("silent", "failing")

    def place(self, node):
        ip = self.names[f"n{node.id}"] = f"192.0.2.{len(self.owners)}"
        self.owners[ip] = self.nodes[node.id - 1] = node

    def set_fault(self, node, fault):
        node.fault = fault
        for sock in self.sockets.values():
            if fault == "dead" and sock.server is node:
                sock.end_response(b"")

    def recreate(self, node, after_s):
        """Replace a node's container, and give its address to the other cluster's leader."""
        if (ip := self.names.pop(f"n{node.id}", None)) is not None:
            self.set_fault(node, self.random.choice(["dead", "gone"]))
            self.nodes[node.id - 1] = Node(self.own, node.id)
            self.nodes[node.id - 1].fault = "dead"
            self.later(REUSE_S, self.owners.__setitem__, ip, Node(self.other, 1))
            self.later(after_s, self.place, Node(self.own, node.id))

"""The published figures, by the section of docs/benchmarks.md that states their conditions."""

from dataclasses import dataclass, field

from benchmarks.report.figures import LIMIT, Figure, Unit
from benchmarks.rivals.names import (
    APSW,
    GLIDE,
    LMDB,
    LMDB_NO_WRITEMAP,
    PYSYNCOBJ,
    PYSYNCOBJ_UNBATCHED,
    REDIS_PY,
    SQLITE,
)

ETCD = ("etcd",)
REDIS_CLIENTS = (GLIDE, REDIS_PY)
STORES = (LMDB, APSW, SQLITE)
SYNCED_STORES = (*STORES, LMDB_NO_WRITEMAP)


@dataclass
class Section:
    """One table. Its prefix, unit and peers apply to each figure that has none of its own."""

    title: str  # in the summary, and in the markers around the table
    prefix: str  # followed by a figure's label, it is the name of the measurement
    unit: Unit
    peers: tuple[str, ...]
    figures: dict[str, Figure] = field(default_factory=dict)  # by label

    def add(
        self,
        label: str,
        measurement: str = "",
        *,
        unit: Unit | None = None,
        peers: tuple[str, ...] = (),
        chart: str = "",
        summary: bool = False,
    ) -> None:
        measurement = measurement or self.prefix + label
        self.figures[label] = Figure(
            label, measurement, unit or self.unit, peers or self.peers, chart, summary
        )

    def add_rate(self, label: str, *, chart: str = "", summary: bool = False) -> None:
        """Add the throughput of a workload that was saved as a Sample."""
        self.add(label, f"{self.prefix}{label}: rate", unit="/s", chart=chart, summary=summary)


NGINX = Section("Three nodes behind Nginx", "Nginx, DiskFirst ", "s", ETCD)
NGINX.add("put, 1 client: p50", chart="Put through Nginx, p50", summary=True)
NGINX.add("put, 1,000/s: p99", chart="Put through Nginx, p99 at 1,000/s", summary=True)
NGINX.add_rate("put, 64 clients", chart="Puts through Nginx, 64 clients", summary=True)
NGINX.add_rate("get, 64 clients", chart="Reads through Nginx, 64 clients", summary=True)

# Its table names its own machine, so it can be published without the others.
MANY_CLIENTS = Section("Nginx with many connections", "Nginx, DiskFirst ", "s", ETCD)
MANY_CLIENTS.add_rate("put, 256 clients", summary=True)
MANY_CLIENTS.add_rate("get, 256 clients", summary=True)
MANY_CLIENTS.add_rate("put, 256 clients, TLS", summary=True)
MANY_CLIENTS.add_rate("get, 256 clients, TLS", summary=True)

# Not published. It replaces NGINX in the summary of a machine without Nginx.
NO_NGINX = Section("Three nodes, without Nginx", "Leader, DiskFirst ", "s", ETCD)
NO_NGINX.add("put, 1 client: p50", summary=True)
NO_NGINX.add("put, 1,000/s: p99", summary=True)
NO_NGINX.add_rate("put, 64 clients", summary=True)
NO_NGINX.add_rate("get, 64 clients", summary=True)

DIRECT = Section("Three nodes, direct", "", "s", ETCD)
DIRECT.add("put, 1 client: p50")
DIRECT.add("put, 1,000/s: p99")
DIRECT.add("put, 1,000/s: p99.9", "put, 1,000/s: p999")
DIRECT.add_rate("put, 64 clients", chart="Puts to the leader, 64 clients")
DIRECT.add_rate("linearizable get, 64 clients", chart="Reads from the leader, 64 clients")
DIRECT.add("watch: p50")
DIRECT.add("watch: p99")
DIRECT.add("failover", chart="Failover time")

REPLICATED = Section("Three nodes, no fsync", "replicated ", "s", ("Redis", "NATS"))
REPLICATED.add("put, 1 client: p50")
REPLICATED.add("put, 2,000/s: p99")
REPLICATED.add("put, 2,000/s: p99.9", "replicated put, 2,000/s: p999")
REPLICATED.add_rate("put, 64 clients")

EMBEDDED = Section("Embedded cluster", "", "/s", (PYSYNCOBJ, PYSYNCOBJ_UNBATCHED))
EMBEDDED.add_rate("command, 1 task")
EMBEDDED.add("command, 1,000 tasks", "command, 1,000 tasks: rate", peers=(PYSYNCOBJ,))

CLIENT = Section("Client, 3 nodes against 3", "Client: ", "s", ETCD)
CLIENT.add("get", chart="Client get", summary=True)
CLIENT.add("get, lease read")
CLIENT.add("get_many of 20")
CLIENT.add("range of 10")
CLIENT.add("put", chart="Client put", summary=True)
CLIENT.add("add")
CLIENT.add("transact on 2 keys")
CLIENT.add("free lock")
CLIENT.add("load in batches of 500")

REPLICAS = Section("Clients against replicated Redis", "replicas: ", "/s", (REDIS_PY,))
REPLICAS.add("put")
REPLICAS.add("put, 100 tasks")
REPLICAS.add("update of 20,000 keys", "replicas: update")

ONE_REDIS = Section("Client, 3 nodes against 1", "Client: ", "s", REDIS_CLIENTS)
ONE_REDIS.add("get", summary=True)
ONE_REDIS.add("put", summary=True)

TASKS = Section("AsyncClient, 3 nodes against 1", "tasks: ", "/s", REDIS_CLIENTS)
TASKS.add("get, 1 task")
TASKS.add("get, 100 tasks", summary=True)
TASKS.add("get of 32 kB, 100 tasks")
TASKS.add("put, 100 tasks", peers=(GLIDE,), summary=True)
TASKS.add("put, 100 tasks, through Nginx", peers=(GLIDE,))

ONE_NODE = Section("Clients of one node", "", "/s", REDIS_CLIENTS)
ONE_NODE.add("Client get, 1 process")
ONE_NODE.add("Client put, 1 process")
ONE_NODE.add("Client get, 4 processes")
ONE_NODE.add("Client put, 4 processes")
ONE_NODE.add("AsyncClient get, 100 tasks")
ONE_NODE.add("AsyncClient put, 100 tasks")

CONNECT = Section('connect("./data")', "connect: ", "s", STORES)
CONNECT.add("get", chart="connect: get", summary=True)
CONNECT.add("get of hot keys")
CONNECT.add("get_many of 20")
CONNECT.add("range of 10")
CONNECT.add("scan of all keys", "scans: scan of all keys", peers=(LMDB, APSW), summary=True)
CONNECT.add("scan beside 1,000 puts/s", "scans: scan beside 1,000 puts/s", peers=(LMDB, APSW))
CONNECT.add("put with fsync", peers=SYNCED_STORES, chart="connect: put", summary=True)
CONNECT.add("put, no fsync", "connect: put", summary=True)
CONNECT.add("add, no fsync", "connect: add")
CONNECT.add("transact on 2 keys, no fsync", "connect: transact on 2 keys")
CONNECT.add("free lock, no fsync", "connect: free lock", peers=("diskcache",))

PROCESSES = Section("Four processes", "", "/s", (LMDB,))
PROCESSES.add("get of 256 B", "readers: 256 B", chart="connect: reads, 4 processes")
PROCESSES.add("get of 4 kB", "readers: 4 kB")
PROCESSES.add("get of 100 kB", "readers: 100 kB")
PROCESSES.add("95% gets, 5% puts, no fsync", "readers: 256 B, 5% puts")
PROCESSES.add(
    "put with fsync", "shared put with fsync", peers=(*SYNCED_STORES, "diskcache", REDIS_PY)
)
PROCESSES.add("put, no fsync", "shared put", peers=(*STORES, "diskcache", REDIS_PY))

OPEN = Section("dengine.open", "open: ", "s", (LMDB, APSW))
OPEN.add("get", chart="open: get", summary=True)
OPEN.add("get of hot keys")
OPEN.add("get_many of 20")
OPEN.add("range of 10")
OPEN.add("put with fsync", peers=SYNCED_STORES, chart="open: put", summary=True)
OPEN.add(
    "put with fsync, 100 threads", "store put, fsync, 100 threads", unit="/s", peers=SYNCED_STORES
)
OPEN.add("put, no fsync", "open: put")
OPEN.add("add, no fsync", "open: add")
OPEN.add("transact on 2 keys, no fsync", "open: transact on 2 keys")

STARTING = Section("Starting", "", "s", (*STORES, "diskcache"))
STARTING.add("script with connect")
STARTING.add("script with open")
STARTING.add("open 1,000,000 keys", "opening", peers=(LMDB, "Redis"))
STARTING.add("attach to an open store", "shared attach", peers=(LIMIT,))

MEMORY = Section("Memory", "", "B", ("etcd", "Redis"))
MEMORY.add("empty server", "memory, empty", chart="Memory of an empty server")
MEMORY.add("server with 100,000 keys", "memory, 100,000 keys")
MEMORY.add("server with 1,000,000 keys", "memory, 1,000,000 keys")
MEMORY.add("reader of a directory", "readers: memory", peers=(LIMIT,))

# It needs root, so a run may lack it. The published table then stays as it is.
DISTANCE = Section("Distant nodes with TLS", "distance, ", "s", ETCD)
for apart in ("1 ms", "20 ms"):
    DISTANCE.add(f"{apart}: get")
    DISTANCE.add(f"{apart}: put")
    DISTANCE.add(f"{apart}: get, 1,000 tasks", unit="/s")
    DISTANCE.add(f"{apart}: put, 1,000 tasks", unit="/s")

# These tables name their own machine too.
CATALOGUE_ON_DIRECTORY = Section("Catalogue on a directory", "catalogue, ", "s", (SQLITE,))
CATALOGUE_ON_NODES = Section(
    "Catalogue on three nodes", "catalogue, cluster: ", "s", (*ETCD, REDIS_PY)
)
for step in ("load", "find", "edit one record", "delete"):
    CATALOGUE_ON_NODES.add(step)
for kind in ("open", "connect"):
    for step in CATALOGUE_ON_NODES.figures:
        CATALOGUE_ON_DIRECTORY.add(f"{kind}: {step}")

SECTIONS = [
    NGINX,
    DIRECT,
    REPLICATED,
    EMBEDDED,
    CLIENT,
    REPLICAS,
    ONE_REDIS,
    TASKS,
    ONE_NODE,
    CONNECT,
    PROCESSES,
    OPEN,
    STARTING,
    MEMORY,
]
FIGURES = [figure for section in SECTIONS for figure in section.figures.values()]
# The README's rows: the use, its section, and the labels of a read and of a write with fsync.
USES = [
    ("Three nodes behind Nginx, 64 connections", NGINX, "get, 64 clients", "put, 64 clients"),
    ("A Python client of three nodes", CLIENT, "get", "put"),
    ("Several processes on a directory (`connect`)", CONNECT, "get", "put with fsync"),
    ("One process (`open`)", OPEN, "get", "put with fsync"),
]

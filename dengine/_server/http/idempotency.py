"""Time limits that keep a delayed write from being applied twice.

A client that gets no response retries a write on another node, with the same Idempotency-Key. The
earlier attempt may meanwhile sit in a kernel send buffer behind a network partition, and TCP
delivers it when the partition heals, even if the sender has closed the socket. If the result of the
applied attempt has expired by then, the write is applied again and overwrites newer data. With the
shipped clients and proxy configurations, the delays are bounded as follows:

      an attempt leaves the client, then the proxy             CLIENT + PROXY   16 + 14 s
    + the node accepts the connection                          HANDSHAKE              3 s
    + the node sends the write on, or rejects it               late + TICK     18 + 1.5 s
    + the write reaches the leader                             LINK                   2 s
    = 54.5 s, while results are retained for                   retention             55 s

A node cannot see a request's age, but it knows that the request is younger than the previous
response on its connection. `late` is measured from that response, regardless of when and in how
many pieces the request is read. Idle connections are closed after the shorter time `idle`, so that
a client is never rejected merely for pausing. Both are fractions of the retention; if you shorten
it, also shorten the client and proxy timeouts.

A node measures `late` by its own clock, and also by replicated time, in case its machine was paused
(_core/node/deadlines.pxd). No node can see that a proxy or a client was paused, so the Python
clients send a deadline of their own (client/_deadline.py). It passes before the result expires, so
such a write may be retried for longer than CLIENT.

A client that abandons a request to a proxy resets the connection (SO_LINGER of 0 s), so that
nothing stays in its own kernel. During a connection flood that triggers SYN cookies, a handshake
may take two minutes.
"""

from typing import NamedTuple

HANDSHAKES = 1  # SYN-ACK retries, so that a half-open connection expires after 3 s
TICK_MS = 1_500  # how far the replicated time of a healthy node can be behind


class Timeouts(NamedTuple):
    """A node's timeouts for client connections, in milliseconds."""

    idle: int  # until an idle connection is closed
    late: int  # from a client's last response until its next write must start


def safe_timeouts(idle_timeout_ms: int, retention_ms: int) -> Timeouts:
    """Return timeouts that are safe for the given retention of results."""
    return Timeouts(min(idle_timeout_ms, retention_ms * 28 // 100), retention_ms * 33 // 100)


def deadline_times(retention_ms: int) -> tuple[int, int]:
    """Return how long a client's deadline is valid, and for how long new writes may use it."""
    return retention_ms * 3 // 4, retention_ms // 5

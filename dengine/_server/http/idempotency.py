"""How late a copy of a write may come and still be known.

A write under an Idempotency-Key is sent again, through another node, when no answer came. The copy
before may lie in the send buffer of a kernel all the while, because its path is cut: TCP delivers
it when the path heals, even if whoever sent it has closed the socket. If the result of the copy
that was applied is forgotten by then, it is applied again, over newer writes. So this holds, for
proxies and clients as they are shipped:

      a copy leaves its client, and from there its proxy              CLIENT + PROXY   16 + 14 s
    + the node takes its connection: before, only the sender had it   HANDSHAKE              3 s
    + the node begins it, or never                                    late                  18 s
    + it reaches the leader                                           LINK                   2 s
    = 53 s, while results are kept for                                retention             55 s

The node cannot see how old a request is. It knows when the client of a connection had its last
answer, and so that the next request is younger: `late` is counted from there, whatever was read
when, and in how many pieces. So that nobody is refused for a pause, a connection is closed where
nothing came for `idle`, which is less. Both are parts of the retention: who shortens it must
shorten the time-outs before the node too.

A node that stood still itself takes care of what lay in its sockets (Requests.after_pause). A client
that gives up a request which it sent to a proxy resets the connection (SO_LINGER of 0 s), so that
nothing of it is left in its own kernel. While a flood of new connections makes the kernel answer
with SYN cookies, a handshake may take two minutes.
"""
from typing import NamedTuple

CLIENT_MS = 16_000      # from the first copy that a client sends to its last
PROXY_MS = 14_000       # likewise of a proxy
LINK_MS = 2_000         # a silent connection between nodes is given up sooner
HANDSHAKES = 1          # sent again so often: the kernel forgets a half-open connection after 3 s
HANDSHAKE_MS = 3_000


class Patience(NamedTuple):
    """Of a node with its clients, in ms."""

    idle: int           # a connection on which nothing arrives
    late: int           # from a client's last answer until its next write is begun


def patience(idle_timeout_ms: int, retention_ms: int) -> Patience:
    """What is safe where results are kept for so long."""
    return Patience(min(idle_timeout_ms, retention_ms * 28 // 100), retention_ms * 33 // 100)

"""What a client remembers of the cluster that it has used.

Each request names that cluster in Dengine-Cluster, and a node of another refuses it before it has
any effect. A restored cluster is another one too. So the client forgets its cluster once it cannot
reach any of its nodes, and then keeps to the next one that responds.
"""

from __future__ import annotations

import re
from math import inf

ANY = "Dengine-Cluster: any\r\n"
# A client moves on to another cluster only after its own nodes have been out of reach for this
# long. REFUSED_S is long enough to ask a load balancer several times. If an address is silent,
# SILENT_S is long enough for a busy node to respond.
REFUSED_S = 0.25
SILENT_S = 1.5


class Cluster:
    """The cluster of one client, which its endpoints share."""

    header = ANY  # the header that requests carry
    members: frozenset[str] = frozenset()  # its members, of which two clusters have none in common
    changes = 0  # how often the client has moved on to another cluster
    # This is when the current run of failed searches for the cluster began.
    unreached_since = inf

    def learn(self, value: str) -> None:
        """Note the header of a successful response, which lists the current members."""
        if re.fullmatch(r"[0-9a-f.]{1,200}", value):
            members = frozenset(value.split("."))
            if self.header == ANY or members & self.members:
                self.changes += bool(self.members) and not members & self.members
                self.members = members
                self.header = f"Dengine-Cluster: {value}\r\n"

    def mark_reached(self) -> None:
        self.unreached_since = inf

    def mark_unreached(self, started: float, *, is_silent: bool) -> None:
        """Note that a search, which began at `started`, has found none of its nodes."""
        self.unreached_since = since = min(self.unreached_since, started)
        if started - since >= (SILENT_S if is_silent else REFUSED_S):
            self.header = ANY
            self.unreached_since = inf

"""Discovers the id of the cluster that an empty node will join, by querying its configured peers.

The cluster id is stored in the data directory, so it must be known before the directory is created.
Admission is separate: the leader adds the node on `dengine member add`.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from typing import TYPE_CHECKING

from dengine._core.node.peer import decode_hello, encode_discovery
from dengine._node.datadir import has_node
from dengine._node.resolver import reason
from dengine._node.transport import HANDSHAKE_S, dial
from dengine._security.tls import identity_of
from dengine._system.rate_limiter import LogRateLimiter
from dengine.config._schema import LEARNER, split_address

if TYPE_CHECKING:
    from dengine._security.tls import Identity
    from dengine.config import Config

log = logging.getLogger("dengine.join")

RETRY_S = 0.5  # delay before querying all peers again
NO_NODE = 0  # both ids in a query that does not come from an empty node
Hello = dict[str, int]  # the fields of a handshake; see _core/raft/wire.pxd


async def cluster_to_join(config: Config) -> int:
    """Return the cluster id once a peer responds, or 0 if this node has data or is not joining."""
    cluster = config.cluster
    if cluster.me.role != LEARNER or has_node(cluster.db_root_dir):
        return 0
    limiter = LogRateLimiter()
    identity = identity_of(config)
    while not has_node(cluster.db_root_dir):  # `dengine restore` may populate it meanwhile
        refused = []
        for member in cluster.peers:
            why = "it closed the connection"
            try:
                async with asyncio.timeout(HANDSHAKE_S):
                    if found := await _query(identity, cluster.node_id, member.id, member.address):
                        return found["cluster"]
            except (OSError, TimeoutError, ValueError) as error:
                why = reason(error)
            refused.append(f"node {member.id} at {member.address}: {why}")
        limiter.warn(
            log,
            "waits",
            "this node waits to join the cluster, but no node in cluster.initial_cluster "
            f"responds ({'; '.join(refused)}); start one, or correct its address"
            if refused
            else "cluster.join is set and the directory is empty; waiting for `dengine restore`",
        )
        await asyncio.sleep(RETRY_S)
    return 0


async def identify(
    identity: Identity | None, address: str, seconds: float = HANDSHAKE_S
) -> Hello | None:
    """Return the handshake of the node at this address, or None if none responds."""
    with suppress(OSError, ValueError):
        async with asyncio.timeout(seconds):
            return await _query(identity, NO_NODE, NO_NODE, address)
    return None


async def _query(identity: Identity | None, own: int, node: int, address: str) -> Hello | None:
    host, port = split_address(address)
    reader, writer = await dial(
        identity,
        host,
        port,
        lambda connection, tls: asyncio.open_connection(sock=connection, **tls),
    )
    try:
        writer.write(encode_discovery(own, node))
        data = b""
        while (found := decode_hello(data)) is None:
            more = await reader.read(4096)
            if not more:
                return None
            data += more
        return found
    finally:
        writer.close()

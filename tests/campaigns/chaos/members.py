"""Membership changes as faults: nodes leave and return with empty disks.

A node that lost its directory counts towards the limit on nodes that may have lost data. Every
interrupted change is completed after the faults have healed.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Awaitable, Callable
from urllib.parse import urlencode

from tests.campaigns.chaos.http import Connection
from tests.campaigns.chaos.nodes import Node

REQUEST_S = 2.0  # timeout of an admin request
RETRY_S = 0.1
RESTORE_S = 20.0  # timeout for all nodes to be voters again after the faults have healed
LEAVES_S = 1.0  # how long to wait for a removed node to exit


class Members:
    def __init__(
        self, nodes: dict[int, Node], find_leader: Callable[[], Awaitable[int | None]]
    ) -> None:
        self.nodes = nodes
        self.find_leader = find_leader  # returns the node that reports being primary
        self.away: set[int] = set()  # wiped, and not yet a voter again

    # ------------------------------------------------------------------------- requests
    async def request(self, node: Node, method: str, path: str) -> tuple[int, object]:
        connection = Connection(node.host, node.health)
        try:
            response = await connection.request(method, path, within_s=REQUEST_S)
            return response.status, json.loads(response.body or b"null")
        except (OSError, TimeoutError, ValueError):
            return 0, None
        finally:
            connection.close()

    async def leader(self) -> Node | None:
        leader = await self.find_leader()
        return None if leader is None else self.nodes[leader]

    async def change(self, what: str, **fields: object) -> bool:
        """Send one membership change to the current leader, and return whether it succeeded."""
        node = await self.leader()
        if node is None:
            return False
        status, _ = await self.request(node, "POST", f"/admin/member/{what}?{urlencode(fields)}")
        return status == 200

    async def row(self, i: int) -> tuple[str, bool] | None:
        """Return node i's role and whether it is connected, according to the leader.

        The role is "" for a non-member. Return None if no leader responds.
        """
        node = await self.leader()
        if node is None:
            return None
        status, rows = await self.request(node, "GET", "/admin/members")
        if status != 200 or not isinstance(rows, list):
            return None
        found = next((row for row in rows if row["id"] == i), None)
        return (found["role"], found["connected"]) if found else ("", False)

    async def is_formed(self, node: Node) -> bool:
        """Return whether the node has received its log from a leader.

        The leader's `connected` is not enough, as it may still refer to the previous process.
        """
        _, state = await self.request(node, "GET", "/health")
        return isinstance(state, dict) and state.get("formed") is True

    # ------------------------------------------------------------------------- the faults
    async def transfer_leadership(self) -> bool:
        node = await self.leader()
        return node is not None and (await self.request(node, "POST", "/admin/transfer"))[0] == 200

    async def replace(self, i: int, until_ns: int) -> bool:
        """Restart node i with an empty directory. Return whether it became a voter again."""
        self.restart_empty(i)
        return await self.restore_voter(i, until_ns)

    async def move(self, i: int, until_ns: int) -> bool:
        """Remove node i and add it again with an empty directory."""
        node = self.nodes[i]
        node.may_leave = True
        while not (gone := await self.row(i) == ("", False)) and time.monotonic_ns() < until_ns:
            if not await self.change("remove", id=i) and await self.leader() is node:
                await self.transfer_leadership()
            await asyncio.sleep(RETRY_S)
        if not gone:
            return False
        for _ in range(int(LEAVES_S / RETRY_S)):
            if not node.runs:
                break
            await asyncio.sleep(RETRY_S)
        self.restart_empty(i)
        await self.restore_voter(i, until_ns)
        return True

    def restart_empty(self, i: int) -> None:
        """Restart node i with an empty directory."""
        node = self.nodes[i]
        self.away.add(i)
        if node.process is not None:
            node.kill()
        node.wipe()
        node.start()
        node.note("wait")  # it does not respond until it has been added

    async def restore_voter(self, i: int, until_ns: int) -> bool:
        node = self.nodes[i]
        while time.monotonic_ns() < until_ns:
            now = await self.row(i)
            if now == ("voter", True) and await self.is_formed(node):
                if i in self.away:
                    self.away.discard(i)
                    node.note("go")
                node.may_leave = False
                return True
            if now is not None and now[0] == "":
                if i not in self.away or not node.runs:
                    self.restart_empty(i)  # it has been or will be told to leave
                await self.change("add", id=i, address=f"{node.host}:{node.raft}", promote=1)
            elif now is not None and now[0] == "voter" and i in self.away:
                await self.change("replace", id=i)
            elif now == ("learner", True):
                await self.change("promote", id=i)
            await asyncio.sleep(RETRY_S)
        return False

    async def restore(self) -> list[int]:
        """Make all nodes voters again, despite unfinished changes. Return those that are not."""
        until_ns = time.monotonic_ns() + int(RESTORE_S * 1e9)
        changed = [i for i, node in self.nodes.items() if i in self.away or node.may_leave]
        return [i for i in changed if not await self.restore_voter(i, until_ns)]

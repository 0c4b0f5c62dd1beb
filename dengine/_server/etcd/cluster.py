"""The member list, node status in etcd's format, and quorum monitoring."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from dengine._core.node import status
from dengine._model.verdict import role_of
from dengine._server import node_api
from dengine._server.etcd.errors import UNIMPLEMENTED, EtcdError
from dengine.config._schema import split_address
from dengine.errors import Error, OverloadedError

if TYPE_CHECKING:
    from dengine._core.calls.engine import LocalEngine
    from dengine._core.http.access import Caller
    from dengine._node.node import Node
    from dengine._server.etcd.messages import (
        AlarmMember,
        AlarmRequest,
        AlarmResponse,
        MemberListCall,
        MemberListResponse,
        StatusRequest,
        StatusResponse,
    )
    from dengine.config import Config

# Clients choose API paths by these versions. Kubernetes sends progress requests from 3.5.13 on.
SERVER, CLUSTER = "3.5.13", "3.5.0"
GET, NOSPACE = 0, 1  # an alarm's action, and its type
PROBE_S = 1.0  # between quorum checks


class Members:
    """The operations that describe the cluster and this node."""

    def __init__(self, node: Node, config: Config) -> None:
        self.node = node
        self.config = config
        self.scheme = "https" if config.tls.certificate else "http"

    def urls(self, scheme: str) -> dict[int, str]:
        """Return each member's gateway URL by node ID."""
        etcd = self.config.etcd
        members = sorted(self.node.overview()["members"], key=lambda member: member["id"])
        if etcd.client_urls:
            return configured_urls(self.config, [member["id"] for member in members], scheme)
        hosts = {member["id"]: split_address(member["address"])[0] for member in members}
        return {
            id: f"{scheme}://{f'[{host}]' if ':' in host else host}:{etcd.port}"
            for id, host in hosts.items()
        }

    async def all(self, request: MemberListCall, _: Caller) -> MemberListResponse:
        """List the members. Clients switch to these URLs, so with tls.mixed they must have the
        scheme of the client's connection."""
        urls = self.urls("https" if request.secure else "http")
        return {
            "members": [
                {
                    "ID": member["id"],
                    "name": f"node{member['id']}",
                    "peerURLs": [f"{self.scheme}://{member['address']}"],
                    "clientURLs": [urls[member["id"]]] if member["id"] in urls else [],
                    "isLearner": member["role"] == "learner",
                }
                for member in self.node.overview()["members"]
            ]
        }

    async def status(self, request: StatusRequest, _: Caller) -> StatusResponse:
        state = self.node.status()
        size = status.next_snapshot(self.node.driver)
        return {
            "version": SERVER,
            "dbSize": size,
            "dbSizeInUse": size,
            "leader": state["leader"],
            "raftIndex": state["commit"],
            "raftTerm": state["term"],
            "raftAppliedIndex": state["applied"],
            "isLearner": role_of(self.node.overview()) == "learner",
        }

    async def alarms(self, request: AlarmRequest, _: Caller) -> AlarmResponse:
        """List the alarms of this node."""
        if request.action != GET:
            raise EtcdError(
                UNIMPLEMENTED,
                "etcdserver: alarms cannot be changed; NOSPACE ends by "
                "itself once the disk has space",
            )
        alarm: AlarmMember = {"memberID": self.config.cluster.node_id, "alarm": NOSPACE}
        status = self.node.status()
        return {"alarms": [alarm] if status["disk_full"] or status["memory_full"] else []}


def configured_urls(config: Config, members: list[int], scheme: str) -> dict[int, str]:
    """Assign etcd.client_urls to node IDs. The setting may be older than a change of members, or
    than TLS. Only this node's own URL is known not to be a proxy's, so it decides the scheme."""
    urls = config.etcd.client_urls
    port = f":{config.etcd.port}"
    hosts = config.cluster.me.address.rpartition(":")[0], config.http.host
    if any(
        url.endswith(f"//{host}{port}") and not url.startswith(f"{scheme}:")
        for url in urls
        for host in hosts
    ):
        urls = tuple(f"{scheme}:{url.partition(':')[2]}" for url in urls)

    def fit(ids: list[int]) -> tuple[bool, bool]:
        own = dict(zip(ids, urls, strict=False)).get(config.cluster.node_id, "")
        return own.endswith(port), len(ids) == len(urls)

    initial = sorted(member.id for member in config.cluster.initial_cluster)
    return dict(zip(max(members, initial, key=fit), urls, strict=False))


class Quorum:
    """Fails watches and lock waits when this node can no longer confirm that it is current.

    While any are waiting, they share one linearizable read per second. An election that completes
    within the read timeout goes unnoticed."""

    def __init__(self, engine: LocalEngine) -> None:
        self.engine = engine
        self.waiting: set[asyncio.Future[Any]] = set()
        self.probing = False

    @contextmanager
    def required(self, future: asyncio.Future[Any]) -> Iterator[None]:
        """Within this block, fail the future with UnavailableError if quorum is lost."""
        self.waiting.add(future)
        self.schedule()
        try:
            yield
        finally:
            self.waiting.discard(future)

    def schedule(self) -> None:
        if self.waiting and not self.probing:
            self.probing = True
            asyncio.get_running_loop().call_later(PROBE_S, self.probe)

    def probe(self) -> None:
        try:
            read = asyncio.ensure_future(node_api.pin(self.engine, "linearizable"))
        except Error as error:
            self.probed(error)
        else:
            read.add_done_callback(lambda done: self.probed(done.exception()))

    def probed(self, error: BaseException | None) -> None:
        if isinstance(error, Error) and not isinstance(error, OverloadedError):
            for future in self.waiting:
                if not future.done():
                    future.set_exception(error.again())
        self.probing = False
        self.schedule()

"""Sends the same requests to two gateways and finds the first response that differs.

These may differ: cluster ID, member ID and term; server-assigned lease IDs; a lease's remaining
TTL, by up to two seconds; the order of leases and of their keys; the text of parser errors; and the
HTTP status within its class. Everything else must be equal, including revisions, since both stores
start empty.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from http.client import HTTPConnection, HTTPException
from typing import Any

from tests.etcd.oracle import HOST
from tests.etcd.requests import Request

TIMEOUT_S = 10.0
SERVER_FIELDS = ("cluster_id", "member_id", "raft_term")
LEASE_FIELDS = ("ID", "lease")
TTL_TOLERANCE_S = 2  # allowed difference in a lease's remaining TTL
ETCD_PREFIX = "etcdserver: "  # prefix of errors from etcd itself, not its parser
TRIES = 300  # attempts allowed for shrinking


@dataclass(frozen=True)
class Response:
    """A parsed response. `status` is 0 if the connection broke; non-JSON text is kept as is."""

    status: int
    documents: list[Any]


def documents(text: str) -> list[Any]:
    """Split a body into its consecutive JSON documents."""
    found: list[Any] = []
    decoder = json.JSONDecoder()
    while text := text.lstrip():
        try:
            document, end = decoder.raw_decode(text)
        except ValueError:
            return [*found, text.rstrip()]
        found.append(document)
        text = text[end:]
    return found


class Side:
    """One gateway, with its current revision and the lease IDs that it assigned."""

    def __init__(self, port: int) -> None:
        self.connection = HTTPConnection(HOST, port, timeout=TIMEOUT_S)
        self.revision = 1
        self.leases: dict[int, int] = {}
        self.names: dict[str, str] = {}

    def close(self) -> None:
        self.connection.close()

    def body(self, request: Request) -> bytes:
        return request.body(self.revision, self.leases)

    def send(self, request: Request) -> None:
        """Send a request. A broken connection is reported by `receive`."""
        try:
            self.connection.request("POST", f"/v3/{request.path}", self.body(request))
        except OSError:
            self.connection.close()

    def receive(self, request: Request) -> Response:
        """Read and normalize the response to the last request."""
        try:
            raw = self.connection.getresponse()
            response = Response(raw.status, documents(raw.read().decode()))
        except (OSError, HTTPException) as error:
            self.connection.close()
            return Response(0, [repr(error)])
        self.learn(request, response)
        return Response(response.status, [self.normalize(each) for each in response.documents])

    def learn(self, request: Request, response: Response) -> None:
        for document in response.documents:
            if isinstance(document, dict) and "header" in document:
                self.revision = int(document["header"].get("revision", 0))
        if (
            request.path == "lease/grant"
            and isinstance(request.message, dict)
            and not request.message.get("ID")
            and response.status == 200
        ):
            chosen = response.documents[0]["ID"]
            self.leases[request.number] = int(chosen)
            self.names[chosen] = f"chosen for request {request.number}"

    def normalize(self, value: Any) -> Any:
        """Replace server-specific values, so that both sides can be compared."""
        if isinstance(value, list):
            return [self.normalize(inner) for inner in value]
        if not isinstance(value, dict):
            return value
        result = {name: self.normalize(inner) for name, inner in value.items()}
        for name in SERVER_FIELDS:
            if name in result:
                result[name] = "<any>" if result[name].isdecimal() else result[name]
        for name in LEASE_FIELDS:
            if name in result:
                result[name] = self.names.get(result[name], result[name])
        for name in ("leases", "keys"):
            if name in result:
                result[name] = sorted(result[name], key=str)
        return result


def equivalent(tested: Response, oracle: Response) -> bool:
    """Return whether two responses are equivalent for a client."""
    return (
        tested.status // 100 == oracle.status // 100
        and len(tested.documents) == len(oracle.documents)
        and all(map(documents_equivalent, tested.documents, oracle.documents))
    )


def documents_equivalent(tested: Any, oracle: Any) -> bool:
    if tested == oracle:
        return True
    if not isinstance(tested, dict) or not isinstance(oracle, dict) or {*tested} != {*oracle}:
        return False
    if "code" in oracle and not oracle["error"].startswith(ETCD_PREFIX):
        return bool(tested["code"] == oracle["code"] and tested["error"] == tested["message"])
    if "grantedTTL" in oracle:
        left = abs(int(tested["TTL"]) - int(oracle["TTL"]))
        return left <= TTL_TOLERANCE_S and {**tested, "TTL": ""} == {**oracle, "TTL": ""}
    return False


@dataclass(frozen=True)
class Difference:
    """A mismatch, with everything needed to reproduce it."""

    seed: int
    request: Request
    body: bytes  # as sent to the oracle
    tested: Response
    oracle: Response

    def __str__(self) -> str:
        return (
            f"seed {self.seed}, request {self.request.number}: "
            f"POST /v3/{self.request.path} {self.body.decode()}\n"
            f"  tested: {describe(self.tested)}\n  oracle: {describe(self.oracle)}"
        )


def describe(response: Response) -> str:
    body = " ".join(json.dumps(document, sort_keys=True) for document in response.documents)
    return f"{response.status} {body}"


@dataclass
class Comparison:
    """Two sides that started empty. `counts` tallies requests by path and errors by code."""

    tested: Side
    oracle: Side
    seed: int
    counts: Counter[str] = field(default_factory=Counter)

    def run(self, requests: Iterable[Request]) -> Difference | None:
        """Run requests up to the first difference, since later ones may be consequences of it."""
        return next(filter(None, map(self.step, requests)), None)

    def step(self, request: Request) -> Difference | None:
        """Send one request to both sides concurrently and compare the responses."""
        body = self.oracle.body(request)
        self.tested.send(request)
        self.oracle.send(request)
        tested, oracle = self.tested.receive(request), self.oracle.receive(request)
        assert oracle.status, f"etcd broke the connection: {request.path} {body.decode()}"
        self.counts[request.path] += 1
        if oracle.status != 200:
            code = oracle.documents[0]["code"] if isinstance(oracle.documents[0], dict) else "none"
            self.counts[f"error {code}"] += 1
        if equivalent(tested, oracle):
            return None
        return Difference(self.seed, request, body, tested, oracle)


@contextmanager
def comparing(tested: int, oracle: int, seed: int, side: type[Side] = Side) -> Iterator[Comparison]:
    """Compare the servers on these ports. Both stores must be empty."""
    with closing(side(tested)) as one, closing(side(oracle)) as other:
        yield Comparison(one, other, seed)


def shrink(
    requests: Sequence[Request], differs: Callable[[Sequence[Request]], bool]
) -> Sequence[Request]:
    """Remove halves, quarters and finally single requests, as long as a difference remains.

    Each attempt needs two empty stores, so the number of attempts is limited.
    """
    size, tries = len(requests) // 2, 0
    while size:
        start = 0
        while start < len(requests) and tries < TRIES:
            rest = [*requests[:start], *requests[start + size :]]
            tries += 1
            if differs(rest):
                requests = rest
            else:
                start += size
        size //= 2
    return requests

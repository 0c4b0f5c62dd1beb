"""POST /puts, which carries a group of independent puts."""

from __future__ import annotations

from dataclasses import dataclass, replace

from dengine._model.outcomes import Data
from dengine.client._commands import kv
from dengine.client._commands.kv import Request
from dengine.client._commands.ranges import messages
from dengine.client._connection import Response
from dengine.client._response import parse_error, row_of

Pair = tuple[bytes, bytes]


@dataclass(slots=True)
class Retry:
    """What a put takes over from a group that did not report its success. See Request."""

    idempotency_key: str
    deadline: str
    unknown_since: float | None

    def request(self, key: bytes, value: bytes) -> Request[int]:
        return kv.put(key, value, None)._replace(
            headers=f"Idempotency-Key: {self.idempotency_key}\r\n",
            deadline=self.deadline,
            unknown_since=self.unknown_since,
        )


def request(pairs: list[Pair], lost: list[Retry]) -> Request[list[int | Retry]]:
    """Build the request, whose `result` takes any response. `lost` is what holds without one."""

    def result(response: Response) -> list[int | Retry]:
        if response.status != 200:
            problem = parse_error(response, True, "")
            # A proxy may have tried a node that has this route before one that lacks it.
            is_unknown = problem.spec.data is Data.UNKNOWN or problem.code == "not_found"
            return [each if is_unknown else replace(each, unknown_since=None) for each in lost]
        found = json.decode_put_results(response.body)
        if all(found.revisions) and len(found.revisions) == len(lost):
            return [*found.revisions]
        return [
            revision
            or (each if may_be_applied(code, response) else replace(each, unknown_since=None))
            for revision, code, each in zip(found.revisions, found.codes, lost, strict=True)
        ]

    json = messages()
    puts = [
        json.GroupedPut(key, value, each.idempotency_key)
        for (key, value), each in zip(pairs, lost, strict=True)
    ]
    body = json.encode({"puts": puts})
    return Request("POST", "/puts", "", body, result)._replace(deadline=lost[0].deadline)


def may_be_applied(code: str, response: Response) -> bool:
    """As for a single put, a proxy that adds an Idempotency-Key may have tried another node."""
    if (row := row_of(code)) is None or row.data is Data.UNKNOWN:
        return True
    return row.is_transient and b"Idempotency-Key" in response.headers

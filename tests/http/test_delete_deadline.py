"""The deadline of a DELETE /kv that needs several commits."""

import asyncio

from dengine import Engine
from dengine._core.calls.engine import write_expires_ms
from dengine._server import gate
from dengine._server.http import txn
from dengine._server.http.handler import Request


def test_commits_extend_the_deadline_but_a_pause_does_not(tmp_path, monkeypatch):
    durations_s, elapsed_s, deadlines_ms = iter([2, 600, 1]), [], []

    async def slow_commit(*arguments, commit=txn.commit):
        deadlines_ms.append(write_expires_ms.get())
        elapsed_s.append(next(durations_s))
        return await commit(*arguments)

    async def delete_two_keys():
        async with Engine.open(tmp_path) as engine:
            await engine.update({"k1": "v", "k2": "v"})
            write_expires_ms.set(40_000)
            gate.begin(request := Request("DELETE", "/kv", "prefix=k", {}, b""), request.path)
            await txn.delete_range(engine, request)

    monkeypatch.setattr("dengine._api.deletions.DELETE_CHUNK", 1)
    monkeypatch.setattr(txn, "commit", slow_commit)
    monkeypatch.setattr(txn, "monotonic", lambda: sum(elapsed_s))
    asyncio.run(delete_two_keys())
    assert deadlines_ms == [40_000, 42_000, 47_000]

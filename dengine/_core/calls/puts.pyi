import asyncio
from typing import Any

from dengine._core.calls.engine import LocalEngine

def can_propose(engine: LocalEngine) -> bool:
    """Return whether the node has a leader that takes writes now."""

def submit(
    engine: LocalEngine, puts: list[Any], refusals: list[str], expires_ms: int
) -> asyncio.Future[list[int | str]]:
    """Submit the puts whose refusal is "", of which there must be one, as PUT /kv/KEY would.

    The result has the revision of each put, or the name of its outcome.
    """

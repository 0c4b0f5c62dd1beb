"""Engine: a cluster node embedded in an asyncio application.

    async with dengine.Engine.open("config/n1.toml") as e:
        await e.put(b"k", b"v")
        await e.get(b"k")
        e.get_eventual(b"k")

_engine.py   Engine, whose node runs in this process
_thread.py   the node's own thread, so that a blocked application cannot delay heartbeats
_shared.py   the engine of `shared=True`, whose node runs in another process
_base.py     what the two engines have in common

The methods of every store and client are in dengine/_api/, with compiled overrides in _core/calls/.
"""

from typing import TYPE_CHECKING

from dengine import _later as later

if TYPE_CHECKING:
    from dengine.engine import _shared  # noqa: F401
    from dengine.engine._base import Leadership
    from dengine.engine._engine import Engine

later.import_on_use(globals(), Engine="_engine", Leadership="_base")

__all__ = ["Engine", "Leadership"]

import asyncio
from collections.abc import Coroutine

class Task:
    def cancel(self) -> None: ...

class Tasks:
    """Runs handlers in a loop. Those of one iteration start together, in the next."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None: ...
    def create_task(self, coroutine: Coroutine[None, None, None]) -> Task: ...

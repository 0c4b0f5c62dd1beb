"""A simulated clock for the clients' timeouts, which a slow machine cannot make expire."""

import time
from collections.abc import Callable, Collection
from contextlib import closing
from typing import Any

import pytest

from dengine._system import readiness
from dengine.client._base import BaseClient
from dengine.client._retry import RetryLoop, Steps

POLL_S = 0.005
WAIT_S = 20.0
ROUNDING_S = 1e-6


class ClientClock:
    """Stands still while a request waits for a node, and skips the pauses between attempts.

    A test may advance `now`, or set `silent`. That is polled with the number of attempts in flight,
    and returns whether none will get a response, in which case the wait is skipped too.
    """

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        self.now = time.monotonic()
        self.silent: Callable[[int], object] = lambda _: False
        patch.setattr(BaseClient._network, "now", lambda: self.now)
        steps = RetryLoop.steps
        patch.setattr(RetryLoop, "steps", lambda *args: self.drive(steps(*args)))

    def drive(self, steps: Steps[Any]) -> Steps[Any]:
        with closing(steps):
            try:
                while True:
                    yield from self.wait(*next(steps))
            except StopIteration as done:
                return done.value

    def wait(
        self, readers: Collection[int], writers: Collection[int], seconds: float
    ) -> Steps[None]:
        end, hung = self.now + seconds, time.monotonic() + WAIT_S
        while self.now < end:
            assert time.monotonic() < hung, "no node responds"
            yield readers, writers, POLL_S
            if readiness.wait(readers, writers, 0):
                return
            if not readers or self.silent(len(readers)):
                self.now = max(self.now, end + ROUNDING_S)

"""Tracks the server states that observer.py reports, and counts moments with two primaries."""

import json
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from threading import Condition, Thread

from tests.etcd.clients import environment
from tests.etcd.clients.transcript import Transcript

OBSERVER = Path(__file__).with_name("observer.py")
PRIMARY, REPLICA, DOWN = "primary", "replica", "down"


class Witness:
    """Holds the state of each server by name. A background thread updates it."""

    def __init__(self, names: Sequence[str], transcript: Transcript) -> None:
        self.names, self.transcript = names, transcript
        self.states = dict.fromkeys(names, DOWN)
        self.rounds = self.changes = self.violations = 0
        self.changed = Condition()

    def consume(self, lines: Iterator[str]) -> None:
        for line in lines:
            seen = json.loads(line)
            states = dict(zip(self.names, seen["states"], strict=True))
            with self.changed:
                self.rounds = seen["rounds"]
                if states != self.states:
                    self.changes += 1
                    self.transcript.log("    seen: " + ", ".join(map(" ".join, states.items())))
                if seen["two"]:
                    self.violations += 1
                    self.transcript.log("    TWO PRIMARIES AT ONCE")
                self.states = states
                self.changed.notify_all()

    def wait(self, what: str, seconds: float, **states: str) -> None:
        """Wait until the given members are in the given states."""
        self.wait_for(what, lambda now: states.items() <= now.items(), seconds)

    def wait_for(
        self, what: str, condition: Callable[[dict[str, str]], bool], seconds: float
    ) -> None:
        assert self._within(lambda: condition(self.states), seconds), (
            f"{what}: not within {seconds:g} s: {self.states}"
        )

    def is_stable_for(self, seconds: float) -> bool:
        """Wait, and return whether no state changed in that time."""
        before = self.changes
        return not self._within(lambda: self.changes != before, seconds)

    def _within(self, condition: Callable[[], bool], seconds: float) -> bool:
        with self.changed:
            return self.changed.wait_for(condition, seconds)


@contextmanager
def witness(python: Path, ports: dict[str, int], transcript: Transcript) -> Iterator[Witness]:
    """Run the observer for the duration of the block."""
    seen = Witness(list(ports), transcript)
    process = subprocess.Popen(
        [python, "-I", OBSERVER, *map(str, ports.values())],
        text=True,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env=environment.variables(),
    )
    assert process.stdin is not None
    assert process.stdout is not None
    thread = Thread(target=seen.consume, args=(process.stdout,))
    thread.start()
    try:
        yield seen
        assert process.poll() is None, f"the observer exited with {process.returncode}"
    finally:
        process.stdin.close()
        thread.join()
        process.stdout.close()
        process.wait()

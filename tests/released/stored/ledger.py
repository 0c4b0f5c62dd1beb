"""A state machine that saves itself, with commands that fail or refuse after a change."""

import json
from contextlib import suppress

import dengine


class Ledger(dengine.Machine):
    def __init__(self):
        self.lines = []

    @dengine.command
    def add(self, n: int) -> None:
        self.lines.append([n, self.now.isoformat(), self.random.random()])
        if n < 0:
            raise dengine.Refused("negative")
        self.lines.append(60 // n)

    @dengine.query
    def all(self) -> str:
        return json.dumps(self.lines)

    def save(self) -> bytes:
        return json.dumps(self.lines).encode()

    def load(self, data: bytes) -> None:
        self.lines = json.loads(data)


def write(directory, release):
    store = dengine.open(directory, machines={"ledger": Ledger()})
    for is_first in (True, False):
        for n in (2, 0, -1, 3):
            with suppress(dengine.errors.RequestError, dengine.Refused):
                store.machine("ledger").add(n)
        if is_first:
            store.snapshot()
    return store.machine("ledger").all()


def read(directory, release):
    with dengine.open(directory, machines={"ledger": Ledger()}) as store:
        return store.machine("ledger").all()

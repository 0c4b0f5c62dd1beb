"""The state machine of the tests of threads."""

import dengine


class Tally(dengine.Machine):
    def __init__(self):
        self.total = 0

    @dengine.command
    def add(self) -> int:
        self.total += 1
        return self.total

    @dengine.command
    def refuse(self) -> None:
        raise dengine.Refused("as asked")

    @dengine.command
    def fail(self) -> None:
        self.total += 1000
        raise ValueError("as asked")

    @dengine.query
    def read(self) -> int:
        return self.total

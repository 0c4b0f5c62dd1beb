"""A state machine for the node's process to import."""

import dengine


class TooLong(dengine.Refused):
    pass


class Ledger(dengine.Machine):
    def __init__(self):
        self.sum = 0

    @dengine.command
    def pay(self, amount: int) -> int:
        self.sum += amount
        return self.sum

    @dengine.query
    def total(self) -> int:
        return self.sum

    def save(self) -> bytes:
        return b"%d" % self.sum

    def load(self, state: bytes) -> None:
        self.sum = int(state)

    @dengine.command
    def statement(self, size: int) -> bytes:
        if size > 1 << 30:
            raise TooLong("the statement is too long")
        return bytes(size)

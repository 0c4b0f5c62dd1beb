"""The shop's state machine.

It has a module of its own, so that a helper process can import it once there are several workers,
and so that the nodes can tell a change of this code from a change of the routes.
"""

import dengine


class Orders(dengine.Machine):
    """Every instance has a copy, and runs each command on it."""

    def __init__(self) -> None:
        self.items: list[str] = []

    @dengine.command
    def place(self, item: str) -> int:
        if not item:
            raise dengine.Refused("an order needs an item")
        self.items.append(item)
        return len(self.items)

    @dengine.query
    def all(self) -> list[str]:
        return self.items

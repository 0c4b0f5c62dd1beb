from dengine._core.node.deadlines import Deadlines

class Requests:
    @property
    def deadlines(self) -> Deadlines: ...
    value_bytes: int
    """The maximum size of a value in a write."""

from dengine._core.node.driver import Turn

def change(turn: Turn, what: str, node: int, address: bytes = b"", promote: bool = False) -> None:
    """Begins a change of the membership: `what` is add, promote, remove or replace.

    The leader goes on with it by itself. Raises RequestError, UnavailableError: nothing was done.
    """

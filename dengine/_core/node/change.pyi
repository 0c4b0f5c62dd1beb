from dengine._core.node.driver import Driver

def change(
    driver: Driver, what: str, node: int, address: bytes = b"", promote: bool = False
) -> None:
    """Start a membership change. `what` is "add", "promote", "remove" or "replace".

    The leader completes the remaining steps. RequestError and UnavailableError mean that nothing
    was changed.
    """

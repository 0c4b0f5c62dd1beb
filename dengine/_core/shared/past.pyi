from dengine._core.node.driver import Driver
from dengine._core.store.kv import Pin

def pin_at(driver: Driver, revision: int, briefly: bool) -> Pin | None:
    """Rebuild a pin of an earlier revision from the history. Return None if that is impossible."""

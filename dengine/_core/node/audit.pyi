from collections.abc import Callable
from typing import Any

from dengine._core.node.driver import Driver

class WriteAudit:
    """Calls `record(token, address, revision, changes, is_retry, has_put)` for an applied write.

    That returns the number of the write's last line, and the result waits until `writer.written`
    has reached it. `current` returns the token and address of the running Python handler's caller.
    A change is a key and its new value or None. The key is None if the history no longer has the
    changes. `is_retry` is true for a retry whose first attempt may have changed nothing.
    """

    def __init__(
        self,
        driver: Driver,
        prefixes: tuple[bytes, ...],
        current: Callable[[], tuple[str, str]],
        record: Callable[[str, str, int, list[tuple[bytes | None, bytes | None]], bool, bool], int],
        writer: Any,  # an AuditWriter
    ) -> None: ...

from collections.abc import Callable, Iterable
from typing import Any, Literal

class SharedCalls:
    """The calls that a shared Store and a shared Engine have in common.

    `Database` and `AsyncDatabase` declare the public ones.
    """

    _attachment: Any
    def _attach(self, attachment: Any, blocking: bool, timeout: float, policy: str) -> None:
        """Set the attachment, whether calls block, and the default timeout and consistency."""
    def _finished(self, result: Any) -> Any:
        """Return the result or, for an Engine, a future that has it."""
    def _get_many(self, keys: Iterable[Any], timeout: float | None) -> Any: ...
    def _commit(self, write: Any, timeout: float | None = None) -> Any: ...
    def _grant(self, ttl: float, timeout: float | None) -> Any: ...
    def _revoke(self, id: int, timeout: float | None) -> Any: ...
    def _read(self, key: bytes, pin: int, timeout: float | None) -> Any:
        """Return a key's value or None, its mod_revision, and the store's revision.

        The node pins that revision under the ID `pin`. With 0, the read is eventual instead.
        """
    def _direct_read(self, key: bytes, eventual: bool) -> tuple[bytes | None, int, int] | None:
        """Return the same from the node's memory, or None if the node has to be asked."""
    def _direct_range(
        self, of: tuple[Any, ...], part: int, consistency: str | None, timeout: float | None
    ) -> tuple[list[Any], int] | None:
        """Likewise, return a range of at most one page and its revision."""
    def _read_page(
        self,
        name: str,
        args: tuple[Any, ...],
        decode: Callable[[bytes], Any],
        consistency: str | None,
        timeout: float | None,
        fallback: tuple[str, tuple[Any, ...]] | None = None,
    ) -> Any:
        """Like `_call`, but `decode` gets MessagePack. A node of 0.4 gets the call `fallback`."""
    def _call(
        self,
        name: str,
        *args: Any,
        convert: Callable[[Any], Any] | None = None,
        consistency: str | None = None,
        timeout: float | None = None,
        retry: Literal["always", "in_session", "never"] = "always",
        blocking: bool = False,
    ) -> Any:
        """Make a call of dengine/_server/shared/calls.py, and pass its result to `convert`.

        Returns a future for an Engine, unless `blocking`. `retry` applies if the node is restarted.
        """

class StoreCalls(SharedCalls):
    def __getitem__(self, key: Any) -> bytes: ...
    def __setitem__(self, key: Any, value: Any) -> None: ...
    def __delitem__(self, key: Any) -> None: ...

class EngineCalls(SharedCalls): ...

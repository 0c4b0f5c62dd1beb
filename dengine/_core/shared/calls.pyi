from asyncio import Future
from collections.abc import Callable, Iterable
from typing import Any, Literal, overload

from typing_extensions import TypeVar

from dengine._core.shared.pool import Pool
from dengine._model.arguments import RangeArguments
from dengine._model.types import Bytes, Write

T = TypeVar("T", default=Any)  # a response that nothing converts is any MessagePack value
_Found = tuple[bytes | None, int, int]  # a value, its mod_revision, the store's revision

class SharedCalls:
    """The calls of a shared Store or Engine that never wait.

    This class implements the others too. They are declared below, as their result types differ.
    `Database` and `AsyncDatabase` declare the public ones.
    """

    @property
    def _attachment(self) -> Pool: ...
    def _attach(self, attachment: Pool, blocking: bool, timeout: float, policy: str) -> None:
        """Set the attachment, whether calls block, and the default timeout and consistency."""
    def _direct_read(self, key: bytes, eventual: bool) -> _Found | None:
        """Read a key from the node's memory, or return None if the node has to be asked."""
    def _direct_range(
        self, of: RangeArguments, part: int, consistency: str | None, timeout: float | None
    ) -> tuple[list[Any], int] | None:
        """Likewise, return a range of at most one page and its revision."""
    def _direct_page(
        self, tree: tuple[int, int, int], of: RangeArguments, part: int, limit: int, max_bytes: int
    ) -> tuple[list[Any], bytes | None, bool] | None:
        """Likewise, return the fields of a `RowPage` of a `PinnedTree`. It yields a greenlet."""

class StoreCalls(SharedCalls):
    """Calls that block."""

    def __getitem__(self, key: Bytes) -> bytes: ...
    def __setitem__(self, key: Bytes, value: Bytes) -> None: ...
    def __delitem__(self, key: Bytes) -> None: ...
    def _finished(self, result: T) -> T:
        """Return a result that is known already."""
    def _get_many(
        self, keys: Iterable[Bytes], consistency: str, timeout: float | None
    ) -> list[bytes | None]: ...
    def _commit(self, write: Write[T], timeout: float | None = None) -> T: ...
    def _grant(self, ttl: float, timeout: float | None) -> int: ...
    def _revoke(self, id: int, timeout: float | None) -> bool: ...
    def _read(self, key: bytes, pin: int, timeout: float | None) -> _Found:
        """Read a key, and pin that revision under the ID `pin`. With 0, the read is eventual."""
    def _read_page(
        self,
        name: str,
        args: tuple[object, ...],
        decode: Callable[[bytes], T],
        consistency: str | None,
        timeout: float | None,
    ) -> T:
        """Like `_call`, but `decode` gets MessagePack."""
    def _call(
        self,
        name: str,
        *args: object,
        convert: Callable[[Any], T] | None = None,
        consistency: str | None = None,
        timeout: float | None = None,
        retry: Literal["always", "in_session", "never"] = "always",
    ) -> T:
        """Make a call of dengine/_server/shared/calls.py, and pass its result to `convert`.

        `retry` applies if the node is restarted.
        """

class EngineCalls(SharedCalls):
    """The calls of StoreCalls, which return futures here, unless they are `blocking`."""

    def _finished(self, result: T) -> Future[T]: ...
    def _get_many(
        self, keys: Iterable[Bytes], consistency: str, timeout: float | None
    ) -> Future[list[bytes | None]]: ...
    def _commit(self, write: Write[T], timeout: float | None = None) -> Future[T]: ...
    def _grant(self, ttl: float, timeout: float | None) -> Future[int]: ...
    def _revoke(self, id: int, timeout: float | None) -> Future[bool]: ...
    def _read(self, key: bytes, pin: int, timeout: float | None) -> Future[_Found]: ...
    def _read_page(
        self,
        name: str,
        args: tuple[object, ...],
        decode: Callable[[bytes], T],
        consistency: str | None,
        timeout: float | None,
    ) -> Future[T]: ...
    @overload
    def _call(
        self,
        name: str,
        *args: object,
        convert: Callable[[Any], T] | None = None,
        consistency: str | None = None,
        timeout: float | None = None,
        retry: Literal["always", "in_session", "never"] = "always",
    ) -> Future[T]: ...
    @overload
    def _call(
        self,
        name: str,
        *args: object,
        convert: Callable[[Any], T],
        timeout: float | None = None,
        blocking: Literal[True],
    ) -> T: ...

"""Public base classes of the objects that the embedded and the HTTP classes implement separately.

Compiled implementations are registered as virtual subclasses, which costs them nothing per call.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Awaitable, Callable, Generator, Iterator
from types import TracebackType
from typing import Any, Self, TypeVar

from dengine._model.types import Bytes, Event, public

T = TypeVar("T")


@public
class RangeIterator(Iterator[T]):
    """A single-use iterator over a range, as returned by `items`, `keys` and `values`.

    All items come from one revision, regardless of concurrent writes. It is false if the range is
    empty. `in` consumes nothing, and a Store's iterators also support `len()`. A Client's hold a
    connection until they are exhausted, closed or garbage collected. With a Client or a typed view,
    `in` may load the whole range. A Client does so at a newer revision, if iteration has begun.

    A second loop continues where the first one stopped. It raises RuntimeError if the first one has
    taken all items, or after `close`. So does a set operator, once iteration has begun.
    """

    __slots__ = ()

    def close(self) -> None:
        """End the iteration, and release the revision or the connection."""


@public
class AsyncRangeIterator(AsyncIterator[T], Awaitable[list[T]]):
    """A single-use async iterator over a range, as returned by `items`, `keys` and `values`.

    Use `async for` to stream it in bounded memory, or `await` it to get a list. All items come from
    one revision. An AsyncClient's iterators hold a connection from the first item until they are
    exhausted, closed with `aclose()` or garbage collected.
    """

    async def aclose(self) -> None:
        """End the iteration, and release the revision or the connection."""

    def __await__(self) -> Generator[Any, None, list[T]]:
        return self._to_list().__await__()

    async def _to_list(self) -> list[T]:
        return [item async for item in self]


@public
class Watch(Iterator["Event"]):
    """An iterator over changes, as returned by `Store.watch` and `Client.watch`.

    It yields one `Event` per revision, in order, and blocks until there is one. Threads may share
    it. Iteration ends when it is closed by `close`, a `with` block or garbage collection.
    """

    @property
    @abstractmethod
    def revision(self) -> int:
        """The revision to resume from: `since=watch.revision` continues without a gap on any node.

        An event counts as processed once the next one has been requested.
        """

    @abstractmethod
    def close(self) -> None:
        """End the watch, and wake any thread that is waiting for an event."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


@public
class AsyncWatch(AsyncIterator["Event"]):
    """An async iterator over changes, as returned by `Engine.watch` and `AsyncClient.watch`.

    It yields one `Event` per revision, in order. Entering `async with` waits until the watch is
    established. Iteration ends when it is closed by `aclose`, that block or garbage collection.
    """

    @property
    @abstractmethod
    def revision(self) -> int:
        """The revision to resume from. See `Watch.revision`."""

    @abstractmethod
    async def aclose(self) -> None:
        """End the watch, and wake any task that is waiting for an event."""

    @abstractmethod
    async def __aenter__(self) -> Self: ...

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()


class BaseBatch(ABC):
    """The methods that Batch and AsyncBatch have in common."""

    @property
    @abstractmethod
    def revision(self) -> int:
        """The revision at which the batch was committed, or 0 if nothing was written."""

    @abstractmethod
    def __setitem__(self, key: Bytes, value: Bytes) -> None:
        """Add a put to the batch."""

    @abstractmethod
    def __delitem__(self, key: Bytes) -> None:
        """Add a delete to the batch. Deleting a missing key is not an error."""

    @abstractmethod
    def __len__(self) -> int:
        """Return the number of changes in the batch."""


@public
class Batch(BaseBatch):
    """Changes that are committed atomically, at one revision, when the `with` block ends.

        with store.batch() as b:
            b["new"] = "value"
            del b["old"]

    Nothing is written if the block raises. Adding a change raises TooLargeError if its key or value
    is too large, and BatchFullError if the batch is full; earlier changes stay in the batch. Using
    a batch outside its `with` block, or a second time, raises RuntimeError.
    """

    @abstractmethod
    def __enter__(self) -> Self: ...

    @abstractmethod
    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None: ...


@public
class AsyncBatch(BaseBatch):
    """Changes that are committed atomically when the `async with` block ends. See `Batch`."""

    @abstractmethod
    async def __aenter__(self) -> Self: ...

    @abstractmethod
    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None: ...


@public
class MachineProxy(ABC):
    """A handle to a state machine, as returned by `machine`.

    Its attributes are the machine's commands and queries: `proxy.transfer("ann", "bob", 5)`. With
    an Engine or an AsyncClient, await the calls.
    """

    @abstractmethod
    def __getattr__(self, name: str) -> Callable[..., Any]: ...

"""Python values on top of any store or client: the methods `typed` and `once`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, TypeVar, overload

from dengine._model.arguments import Duration
from dengine._model.codecs import CodecName, checked_codec
from dengine._recipes.once import once, once_async
from dengine.typed._async import AsyncTyped
from dengine.typed._sync import Typed

if TYPE_CHECKING:
    from typing_extensions import TypeForm

T = TypeVar("T")


class ValueMethods:
    """The methods that Store and Client inherit."""

    @overload
    def typed(self, prefix: str, kind: type[T], *, codec: CodecName = "json") -> Typed[T]: ...
    @overload
    def typed(self, prefix: str, kind: TypeForm[T], *, codec: CodecName = "json") -> Typed[T]: ...
    @overload
    def typed(
        self, prefix: str = "", kind: Any = Any, *, codec: CodecName = "json"
    ) -> Typed[Any]: ...
    def typed(self, prefix: str = "", kind: Any = Any, *, codec: CodecName = "json") -> Typed[Any]:
        """Return a dict-like view of the keys under `prefix`, with values of the type `kind`.

        `kind` is a pydantic model or any type that msgspec supports, such as a dataclass. Without
        it, values are plain JSON values. `codec` is "json", "msgpack" or "pickle". See `Typed`.
        """
        return Typed(self, prefix, kind, codec)

    @overload
    def once(
        self,
        name: str,
        function: Callable[[], T],
        kind: type[T],
        *,
        codec: CodecName = "json",
        ttl: Duration = 10,
    ) -> T: ...
    @overload
    def once(
        self,
        name: str,
        function: Callable[[], object],
        kind: Any = Any,
        *,
        codec: CodecName = "json",
        ttl: Duration = 10,
    ) -> Any: ...
    def once(
        self,
        name: str,
        function: Callable[[], object],
        kind: Any = Any,
        *,
        codec: CodecName = "json",
        ttl: Duration = 10,
    ) -> Any:
        """Run `function()` in only one process, and return its result to every caller.

        The result stays at the key `name` until you delete it; `kind` and `codec` are as in
        `typed`. If the function raises, the next caller runs it. If its process dies, another takes
        over after `ttl` seconds, so the function runs at least once, not exactly once.
        """
        return once(self, name, function, checked_codec(codec, kind), ttl)


class AsyncValueMethods:
    """The methods that Engine and AsyncClient inherit."""

    @overload
    def typed(self, prefix: str, kind: type[T], *, codec: CodecName = "json") -> AsyncTyped[T]: ...
    @overload
    def typed(
        self, prefix: str, kind: TypeForm[T], *, codec: CodecName = "json"
    ) -> AsyncTyped[T]: ...
    @overload
    def typed(
        self, prefix: str = "", kind: Any = Any, *, codec: CodecName = "json"
    ) -> AsyncTyped[Any]: ...
    def typed(
        self, prefix: str = "", kind: Any = Any, *, codec: CodecName = "json"
    ) -> AsyncTyped[Any]:
        """Return a view of the keys under `prefix`, with typed values. See `Store.typed`."""
        return AsyncTyped(self, prefix, kind, codec)

    @overload
    async def once(
        self,
        name: str,
        function: Callable[[], Awaitable[T]],
        kind: type[T],
        *,
        codec: CodecName = "json",
        ttl: Duration = 10,
    ) -> T: ...
    @overload
    async def once(
        self,
        name: str,
        function: Callable[[], Awaitable[object]],
        kind: Any = Any,
        *,
        codec: CodecName = "json",
        ttl: Duration = 10,
    ) -> Any: ...
    async def once(
        self,
        name: str,
        function: Callable[[], Awaitable[object]],
        kind: Any = Any,
        *,
        codec: CodecName = "json",
        ttl: Duration = 10,
    ) -> Any:
        """Await `function()` in only one process, and return its result. See `Store.once`."""
        return await once_async(self, name, function, checked_codec(codec, kind), ttl)

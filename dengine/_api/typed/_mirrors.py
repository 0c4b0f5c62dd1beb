"""The mirrors of typed views. They keep the stored bytes, and decode a value for each read."""

from __future__ import annotations

from collections.abc import Callable, ItemsView, Iterator, KeysView, Mapping, ValuesView
from inspect import iscoroutinefunction
from itertools import filterfalse
from typing import TYPE_CHECKING, Any, Self, TypeVar

from dengine._api.blocking import resolve
from dengine._api.mirrors import AsyncMirror, BaseMirror, Mirror
from dengine._api.typed._base import TypedEvent, View, is_lock, key_error
from dengine._model.types import Event, public
from dengine._values.codecs import decode_error

T = TypeVar("T")


class TypedMirrorBase(Mapping[str, T]):
    """The reads of both typed mirrors."""

    def __init__(self, view: View[T], mirror: Any) -> None:
        self._view = view
        self._mirror: BaseMirror = mirror

    @property
    def revision(self) -> int:
        """The store revision that the mirror reflects."""
        return self._mirror.revision

    @property
    def stale(self) -> bool:
        """True while the mirror is not being updated, so the keys may be out of date."""
        return self._mirror.stale

    @property
    def error(self) -> Exception | None:
        """The latest reason why the mirror is stale, or None."""
        return self._mirror.error

    def __getitem__(self, key: str) -> T:
        if (data := self._stored(key)) is None:
            raise KeyError(key)
        try:
            value: T = self._view._loads(data)
        except Exception as error:
            raise decode_error(self._view._prefix + key, error) from None
        return value

    def _stored(self, key: str) -> bytes | None:
        try:
            name = (self._view._prefix + key).encode()
        except TypeError:
            raise key_error(key) from None
        data = self._mirror._stored(name)
        return None if "@" in key and is_lock(name) else data

    def __contains__(self, key: object) -> bool:
        return isinstance(key, str) and self._stored(key) is not None

    def __len__(self) -> int:
        return len(self.keys())

    def __iter__(self) -> Iterator[str]:
        return iter(self.keys())

    def keys(self) -> KeysView[str]:
        """Return a snapshot of the keys."""
        return dict.fromkeys(map(self._view._name, filterfalse(is_lock, self._mirror))).keys()

    def values(self) -> ValuesView[T]:
        """Return a snapshot of the values. One of the wrong type is logged and left out."""
        return self._view._readable(self._mirror.items()).values()

    def items(self) -> ItemsView[str, T]:
        """Return a snapshot of the (key, value) pairs, with the same exception."""
        return self._view._readable(self._mirror.items()).items()

    def __repr__(self) -> str:
        return f"<dengine.{type(self).__name__} {self._view._prefix!r} at revision {self.revision}>"


@public
class TypedMirror(TypedMirrorBase[T]):
    """A read-only dict that follows a typed view. Returned by `Typed.mirror`. See `Mirror`.

    Every read returns a new object, and raises DecodeError only for a key of the wrong type.
    """

    if TYPE_CHECKING:  # see `public`
        _mirror: Mirror

    def wait(self, revision: int, timeout: float | None = None) -> None:
        """Block until the mirror reflects `revision`. See `Mirror.wait`."""
        self._mirror.wait(revision, timeout)

    def close(self) -> None:
        """Stop updating the mirror. Later reads raise ClosedError."""
        self._mirror.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


@public
class AsyncTypedMirror(TypedMirrorBase[T]):
    """Like `TypedMirror`, during an `async with` block. Returned by `AsyncTyped.mirror`."""

    if TYPE_CHECKING:  # see `public`
        _mirror: AsyncMirror

    async def wait(self, revision: int, timeout: float | None = None) -> None:  # noqa: ASYNC109
        """Wait until the mirror reflects `revision`. Raise TimeoutError after `timeout` seconds."""
        await self._mirror.wait(revision, timeout)

    async def aclose(self) -> None:
        """Stop updating the mirror. Later reads raise ClosedError."""
        await self._mirror.aclose()

    async def __aenter__(self) -> Self:
        await self._mirror.__aenter__()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()


def with_typed_events(
    view: View[T], on_change: Callable[[TypedEvent[T]], object] | None
) -> Callable[[Event], object] | None:
    """Adapt a callback. A value that cannot be decoded must not hide the other changes."""

    def call(event: Event) -> object:
        changes = [
            c for c in event.changes if c.value is None or view._readable([(c.key, c.value)])
        ]
        typed = view._event(Event(event.revision, tuple(changes)))
        return on_change(typed) if on_change and typed else None

    async def call_async(event: Event) -> object:
        return await resolve(call(event))

    return on_change and (call_async if iscoroutinefunction(on_change) else call)

"""The mirrors of typed views. They keep bytes that fit the type, and decode them for each read."""

from __future__ import annotations

from collections.abc import Callable, ItemsView, Iterator, KeysView, Mapping, ValuesView
from functools import partial
from inspect import iscoroutinefunction
from itertools import filterfalse
from typing import TYPE_CHECKING, Any, Self, TypeVar

from dengine._api.blocking import resolve
from dengine._api.mirrors import AsyncMirror, BaseMirror, Checked, Mirror
from dengine._api.typed._base import TypedEvent, View, is_lock, key_error
from dengine._model.types import Event, public
from dengine._values.codecs import decode_error
from dengine.errors import DecodeError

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
        """Why the mirror is stale, or else the DecodeError of a key that does not fit, or None."""
        return self._mirror.error or self._mirror._misfit

    def __getitem__(self, key: str) -> T:
        if (data := self._stored(key)) is None:
            raise KeyError(key)
        try:
            value: T = self._view._loads(data)
        except Exception as error:
            whole = self._view._prefix + key
            self._mirror._discard(whole.encode(), data, decode_error(whole, error))
            raise KeyError(key) from None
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
        """Return a snapshot of the values."""
        return self._decoded().values()

    def items(self) -> ItemsView[str, T]:
        """Return a snapshot of the (key, value) pairs."""
        return self._decoded().items()

    def _decoded(self) -> dict[str, T]:
        found = {}
        for key, data in self._mirror.items():
            if not is_lock(key):
                name = self._view._name(key)
                try:
                    found[name] = self._view._loads(data)
                except Exception as error:
                    self._mirror._discard(key, data, decode_error(self._view._prefix + name, error))
        return found

    def __repr__(self) -> str:
        return f"<dengine.{type(self).__name__} {self._view._prefix!r} at revision {self.revision}>"


@public
class TypedMirror(TypedMirrorBase[T]):
    """A read-only dict that follows a typed view. Returned by `Typed.mirror`. See `Mirror`.

    Every read returns a new object. If a stored value does not fit the type, its key keeps the last
    value that did, or is missing. That is logged once, and `error.key` names it until it is fixed.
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
) -> Checked:
    """Return the `on_change` for the store's mirror, which also makes it check each value."""

    def call(event: Event) -> object:
        typed = view._event(event)
        return on_change(typed) if on_change and typed else None

    async def call_async(event: Event) -> object:
        return await resolve(call(event))

    adapted = on_change and (call_async if iscoroutinefunction(on_change) else call)
    return Checked(partial(error_in, view), adapted)


def error_in(view: View[Any], key: bytes, data: bytes) -> DecodeError | None:
    try:
        view._loads(data)
    except Exception as error:
        return None if is_lock(key) else decode_error(view._prefix + view._name(key), error)
    return None

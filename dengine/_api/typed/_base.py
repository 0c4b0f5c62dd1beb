"""The base classes of typed views: conversions, and what differs between blocking and async."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, MutableMapping
from contextlib import AbstractContextManager, nullcontext
from functools import lru_cache
from types import MappingProxyType, NoneType
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, Self, TypeVar, get_args

from dengine import _later as later
from dengine._model.arguments import NO_DEFAULT, check_key_list
from dengine._model.names import is_lock as is_lock
from dengine._model.types import Event, Sealed, public
from dengine._values.codecs import CodecName, checked_codec, decode_error
from dengine.errors import ArgumentError, DecodeError, RequestError

if TYPE_CHECKING:
    from dengine._api.stores._async import AsyncStoreLike
    from dengine._api.stores._sync import StoreLike

T = TypeVar("T")
Pair = tuple[bytes, bytes]  # a key and its value, as they are stored


class EventFields(NamedTuple, Generic[T]):
    revision: int
    values: dict[str, T]
    deleted: list[str]


@public
class TypedEvent(EventFields[T]):
    """The changes to a typed view at one revision: new values by key, and the deleted keys.

    It is a named tuple of `revision`, `values` and `deleted`. In a mirror or with `previous=True`,
    its attribute `previous` has the old values of the changed keys that had one.
    """

    previous: Mapping[str, T] = MappingProxyType({})


@public
class TypedEntry(NamedTuple, Generic[T]):
    """A key's value, the revision of its last change, and the store's revision at the read."""

    value: T
    mod_revision: int
    revision: int


@public
class TypedPage(NamedTuple, Generic[T]):
    """One page of a view's range, with the fields of `Page`. Its keys omit the view's prefix."""

    items: list[tuple[str, T]]
    revision: int
    next: str | None


class View(Sealed, Generic[T]):
    """A prefix and a type on top of a store or client."""

    def __init__(self, store: Any, prefix: str, kind: object, codec: CodecName) -> None:
        if not isinstance(prefix, str):
            raise TypeError(f"the prefix must be a str, not {type(prefix).__name__}")
        self._store: StoreLike | AsyncStoreLike = store  # or a program's wrapper around one
        self._prefix = prefix
        self._kind = kind
        self._codec_name = codec
        self._codec = checked_codec(codec, kind)
        # These two save lookups in `get`.
        self._get: Callable[..., Awaitable[bytes | None] | bytes | None] = store.get
        self._loads = self._codec.loads
        self._prefix_bytes = len(prefix.encode())

    def __reduce__(self) -> tuple[type[Self], tuple[object, ...]]:
        return type(self), (self._store, self._prefix, self._kind, self._codec_name)

    def __repr__(self) -> str:
        return f"<dengine.{type(self).__name__} {self._prefix!r}>"

    def _key(self, key: str) -> str:
        if not isinstance(key, str):
            raise key_error(key)
        return self._prefix + key

    def _keys(self, keys: Iterable[str]) -> list[str]:
        prefix = self._prefix
        return [
            prefix + key if type(key) is str else self._key(key) for key in check_key_list(keys)
        ]

    def _decode(self, key: str, data: bytes | None, default: object = None) -> Any:
        return default if data is None else self._codec.decode(key, data)

    def _decode_many(self, keys: list[str], found: list[bytes | None]) -> list[T | None]:
        loads = self._loads
        values: list[T | None] = []
        try:
            for data in found:
                values.append(None if data is None else loads(data))
        except Exception as error:
            raise decode_error(keys[len(values)], error) from None
        return values

    def _bound(self, bound: str | None) -> bytes:
        """Return a range's start or end for the store. A page's `next` need not be UTF-8."""
        return self._key(bound).encode(errors="surrogateescape") if bound else b""

    def _bounds_to_delete(
        self, prefix: str | None, start: str | None, end: str | None
    ) -> tuple[str, bytes, bytes | None]:
        if not (prefix or start or end):
            raise RequestError(
                "a range without bounds would delete all keys of the view; pass a prefix, start or "
                "end, or call `clear`"
            )
        return (
            self._key(prefix or ""),
            self._bound(start),
            None if end is None else self._bound(end),
        )

    def _counter(self, key: str) -> str:
        """Return the key for `add`, which writes decimal text and knows no constraints."""
        if self._kind not in (int, Any) or self._codec_name != "json":
            raise ArgumentError("`add` needs a view of the type int with the codec 'json'")
        return self._key(key)

    def _name(self, key: bytes) -> str:
        return key[self._prefix_bytes :].decode("utf-8", "backslashreplace")

    def _item(self, pair: Pair) -> tuple[str, T]:
        key, data = pair
        name = key[self._prefix_bytes :].decode("utf-8", "backslashreplace")
        try:
            return name, self._loads(data)
        except Exception as error:
            raise decode_error(self._prefix + name, error) from None

    def _value(self, pair: Pair) -> T:
        key, data = pair
        try:
            value: T = self._loads(data)
        except Exception as error:
            raise decode_error(self._prefix + self._name(key), error) from None
        return value

    def _event(self, event: Event) -> TypedEvent[T] | None:
        """Convert an event. Return None if it is only about locks."""
        changes = [change for change in event.changes if not is_lock(change.key)]
        if not changes:
            return None
        values = dict(
            self._item((each.key, each.value)) for each in changes if each.value is not None
        )
        deleted = [self._name(each.key) for each in changes if each.value is None]
        typed = TypedEvent(event.revision, values, deleted)
        if before := [(each.key, each.previous) for each in changes if each.previous is not None]:
            typed.previous = self._readable(before)
        return typed

    def _readable(self, pairs: Iterable[Pair]) -> dict[str, T]:
        """Decode stored pairs, without those of locks, and those of the wrong type."""
        found: dict[str, T] = {}
        for pair in pairs:
            try:
                found.update(() if is_lock(pair[0]) else [self._item(pair)])
            except DecodeError as error:
                warn_once(error.key, str(error))
        return found


@lru_cache(1000)
def warn_once(_key: str, error: str) -> None:
    later.Logger("dengine.mirror").error("a value is left out: %s", error)


class TypedBase(View[T], MutableMapping[str, T]):
    """The operators of Typed."""

    if TYPE_CHECKING:  # see `public`
        _store: StoreLike
        _get: Callable[..., bytes | None]

        # Typed supplies these.
        def count(self) -> int: ...
        def delete(self, key: str) -> bool: ...
        def put(self, key: str, value: T) -> int: ...

    def __getitem__(self, key: str) -> T:
        value: T = self.get(key, NO_DEFAULT)
        if value is NO_DEFAULT:
            raise KeyError(key)
        return value

    def __setitem__(self, key: str, value: T) -> None:
        self.put(key, value)

    def __delitem__(self, key: str) -> None:
        if not self.delete(key):
            raise KeyError(key)

    def __contains__(self, key: object) -> bool:
        return isinstance(key, str) and self._get(self._prefix + key) is not None

    def __iter__(self) -> Iterator[str]:
        return iter(self.keys())

    def __len__(self) -> int:
        return self.count()

    def __bool__(self) -> bool:
        return bool(self.keys(limit=1))  # type: ignore[call-arg]

    def _deferring(self, write: Callable[[], None], is_lazy: bool) -> AbstractContextManager[bool]:
        """Enter a block, and return whether `update` may collect pairs in it."""
        deferring = getattr(self._store, "_deferring", None)  # a wrapper may lack it
        return deferring(write) if is_lazy and deferring else nullcontext(not is_lazy)


class AsyncTypedBase(View[T]):
    """What AsyncTyped does in another way than Typed."""

    if TYPE_CHECKING:  # see `public`
        _store: AsyncStoreLike
        _get: Callable[..., Awaitable[bytes | None]]

    def _deferring(
        self, write: Callable[[], Awaitable[None]], is_lazy: bool
    ) -> AbstractContextManager[bool]:
        """An iterable cannot await a call of the store, so `update` may always collect pairs."""
        return nullcontext(True)


def allows_none(kind: object) -> bool:
    """Return whether a type names None as a value, which `Any` does not."""
    return NoneType in get_args(kind)


def is_true(value: object) -> bool:
    return hasattr(type(value), "__array__") or bool(value)  # an array has no truth value


def key_error(key: object) -> TypeError:
    return TypeError(f"the key must be a str, not {type(key).__name__}")

"""What the blocking and the async views share: keys, values and events in both directions."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any, Generic, NamedTuple, TypeVar

from dengine._model.arguments import Duration, check_key_list
from dengine._model.codecs import CodecName, checked_codec
from dengine._model.types import Event, public
from dengine._recipes.locks import WAITERS

T = TypeVar("T")
NO_DEFAULT: Any = object()
is_lock = re.compile(WAITERS + rb"[0-9a-f]{16}\Z").search


@public
class TypedEvent(NamedTuple, Generic[T]):
    """The changes to a typed view at one revision: new values by key, and the deleted keys."""

    revision: int
    values: dict[str, T]
    deleted: list[str]


class View(Generic[T]):
    """A prefix and a type on top of a store or client."""

    def __init__(self, store: Any, prefix: str, kind: Any, codec: CodecName) -> None:
        if not isinstance(prefix, str):
            raise TypeError(f"the prefix must be a str, not {type(prefix).__name__}")
        self._store, self._prefix, self._arguments = store, prefix, (prefix, kind, codec)
        self._codec = checked_codec(codec, kind)
        self._get, self._loads = store.get, self._codec.loads  # saves lookups in `get`
        self._skip = len(prefix.encode())

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self._store, *self._arguments)

    def __repr__(self) -> str:
        return f"<dengine.{type(self).__name__} {self._prefix!r}>"

    def _key(self, key: str) -> str:
        if not isinstance(key, str):
            raise key_error(key)
        return self._prefix + key

    def _keys(self, keys: Iterable[str]) -> list[str]:
        return [self._key(key) for key in check_key_list(keys)]

    def _encode(self, key: str, value: T) -> tuple[str, bytes]:
        key = self._key(key)
        return key, self._codec.encode(key, value)

    def _decode(self, key: str, data: bytes | None, default: Any = None) -> Any:
        return default if data is None else self._codec.decode(key, data)

    def _range(self, prefix: str, start: str, end: str | None) -> dict[str, Any]:
        return {
            "prefix": self._key(prefix),
            "start": self._key(start) if start else b"",
            "end": self._key(end) if end else None,
        }

    def _watched(self, key: str | None, prefix: str | None) -> dict[str, Any]:
        if key is None:
            return {"prefix": self._key(prefix or "")}
        return {"key": self._key(key), "prefix": prefix}  # the store rejects both together

    def _name(self, key: bytes) -> str:
        return key[self._skip :].decode(errors="backslashreplace")

    def _item(self, item: tuple[bytes, bytes]) -> tuple[str, T]:
        name = self._name(item[0])
        return name, self._codec.decode(self._prefix + name, item[1])

    def _event(self, event: Event) -> TypedEvent[T] | None:
        """Convert an event. Return None if it is only about locks."""
        changes = [change for change in event.changes if not is_lock(change.key)]
        return (
            TypedEvent(
                event.revision,
                dict(
                    self._item((each.key, each.value)) for each in changes if each.value is not None
                ),
                [self._name(each.key) for each in changes if each.value is None],
            )
            if changes
            else None
        )


class TransactionView(Generic[T]):
    """The buffered writes of a typed transaction."""

    def __init__(self, view: View[T], transaction: Any) -> None:
        self._view, self._transaction = view, transaction

    def put(self, key: str, value: T, *, ttl: Duration | None = None, lease: Any = None) -> None:
        """Set a key when the transaction commits."""
        self._transaction.put(*self._view._encode(key, value), ttl=ttl, lease=lease)

    def __setitem__(self, key: str, value: T) -> None:
        self.put(key, value)

    def __delitem__(self, key: str) -> None:
        del self._transaction[self._view._key(key)]


def key_error(key: object) -> TypeError:
    return TypeError(f"the key must be a str, not {type(key).__name__}")

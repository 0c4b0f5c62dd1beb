"""What Cache and AsyncCache have in common. _memoize.py has what differs between them."""

from __future__ import annotations

from functools import partial
from typing import Any

from dengine._api.once import is_async
from dengine._values.codecs import Codec, CodecName, codec_of
from dengine.cache._entries import Entries

MAX_BYTES = 64 << 20


class BaseCache:
    """The store, entries and codec of a cache."""

    _is_async = False

    def __init__(
        self,
        store: Any,
        prefix: str = "cache/",
        *,
        max_bytes: int = MAX_BYTES,
        codec: CodecName | Codec = "msgpack",
    ) -> None:
        if not hasattr(store, "txn") or is_async(store) != self._is_async:
            raise TypeError(
                "Cache takes a Store or Client, and AsyncCache an Engine or "
                f"AsyncClient; {type(self).__name__} got {type(store).__name__}"
            )
        self._store = store
        self._entries = Entries(store, prefix, max_bytes)
        self._reads = store  # for `get` and `in`
        self._codec_name = codec
        self._codec = codec if isinstance(codec, Codec) else codec_of(codec)

    def __reduce__(self) -> tuple[object, ...]:
        build = partial(type(self), max_bytes=self._entries.max_bytes, codec=self._codec_name)
        return build, (self._store, self._entries.prefix)

    def __repr__(self) -> str:
        return f"<dengine.{type(self).__name__} {self._entries.prefix!r}>"

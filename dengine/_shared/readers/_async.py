"""AsyncSharedReader, and the source of SharedReader. Run `make generate` after a change."""

from __future__ import annotations

from collections.abc import Iterable

from dengine._api.transact import Bounds, KeyValue, Read
from dengine._core.shared.calls import EngineCalls
from dengine._embedded.read_view import AsyncPinReader
from dengine._shared.pins import AsyncRemotePin
from dengine._shared.readers import LazyReader


class AsyncSharedReader(LazyReader[AsyncRemotePin]):
    _calls: EngineCalls
    _pin_class = AsyncRemotePin

    async def entry(self, key: bytes) -> Read | None:
        if (found := self._read_directly(key)) is None:
            pin = self._new_pin()
            found = await self._calls._read(key, 0 if pin is None else pin.id, self._timeout)
            _, _, revision = found
            self._keep(pin, revision)
        value, changed, revision = found
        if self._is_unchanged(changed, revision):
            return None if value is None else (key, value, changed)
        return await AsyncPinReader(self._pin()).entry(key)

    async def range(self, bounds: Bounds, limit: int | None) -> Iterable[KeyValue]:
        if (found := self._range_directly(bounds, limit)) is not None:
            return found
        if (pin := self._new_pin()) is not None:
            self._keep(pin, (await pin.take("linearizable")).revision)
        return await AsyncPinReader(self._pin()).range(bounds, limit)

"""AsyncSharedReader, and the source of SharedReader. Run `make generate` after a change."""

from __future__ import annotations

from typing import Any

from dengine._api.transact import Read
from dengine._core.calls import writes
from dengine._core.shared.calls import EngineCalls
from dengine._core.store.scan import Part
from dengine._embedded.read_view import AsyncPinReader
from dengine._model.arguments import RangeArguments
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

    async def entries(self, keys: list[bytes]) -> list[Read | None]:
        if self._calls._attachment.node.is_mapped:
            return [await self.entry(key) for key in keys]
        pinned = await self._pinned()
        read = writes.txn((), [{"entry": {"key": key}} for key in keys], ())
        outcome = await self._calls._commit(read, self._timeout)
        found: list[Any] = outcome.results or []
        return [
            entry and (key, entry.value, entry.mod_revision)
            if self._is_unchanged(entry.mod_revision if entry else 0, outcome.revision)
            else await pinned.entry(key)
            for key, entry in zip(keys, found, strict=True)
        ]

    async def range(self, of: RangeArguments) -> list[Read]:
        found = self._range_directly(of, Part.ENTRIES)
        return await (await self._pinned()).range(of) if found is None else found

    async def keys(self, of: RangeArguments) -> tuple[list[bytes], int]:
        found = self._range_directly(of, Part.KEYS)
        return await (await self._pinned()).keys(of) if found is None else (found, self.revision)

    async def _pinned(self) -> AsyncPinReader:
        if (pin := self._new_pin()) is not None:
            self._keep(pin, (await pin.take("linearizable")).revision)
        return AsyncPinReader(self._pin())

"""The reads of `transact` on a shared store. Those that wait for the node are in _async.py."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Generic, TypeVar

from dengine import _later as later
from dengine._model.arguments import RangeArguments
from dengine._shared.handshake import OPTIONAL_PIN
from dengine._shared.pins import BaseRemotePin

if TYPE_CHECKING:
    from dengine._core.shared.calls import SharedCalls
    from dengine._shared.readers import _async, _sync  # noqa: F401

later.import_on_use(globals())

Found = tuple[bytes | None, int, int]  # a value, its mod_revision, and the store's revision
P = TypeVar("P", bound=BaseRemotePin[Any])


class LazyReader(Generic[P]):
    """Reads at the revision of the first read. Only a changed key needs a pin.

    The first read takes one, unless the reader is `optimistic` and can read the node's memory. The
    node then rebuilds the pin from its history when it is needed, unless much has changed.
    """

    _pin_class: type[P]

    def __init__(self, calls: SharedCalls, timeout: float | None, optimistic: bool) -> None:
        self._calls = calls
        self._timeout = timeout
        self._optimistic = optimistic
        # Revision and pin. Of concurrent first reads, the one that ended first counts.
        self._first: list[tuple[int, P | None]] = []

    @property
    def revision(self) -> int:
        return self._first[0][0] if self._first else 0

    def _read_directly(self, key: bytes) -> Found | None:
        if self._first:
            return self._calls._direct_read(key, True)
        found = self._calls._direct_read(key, False) if self._optimistic else None
        if found is not None:
            _, _, revision = found
            self._first.append((revision, None))
        return found

    def _range_directly(self, of: RangeArguments, part: int) -> list[Any] | None:
        if self._first or self._optimistic:
            policy = "eventual" if self._first else "linearizable"
            if found := self._calls._direct_range(of, part, policy, self._timeout):
                rows, revision = found
                self._first.append((revision, None))
                first, _ = self._first[0]
                if revision == first:
                    return rows
        return None

    def _new_pin(self) -> P | None:
        return None if self._first else self._pin_class(self._calls, self._timeout)

    def _keep(self, pin: P | None, revision: int) -> None:
        if pin is not None:
            pin.revision = revision
            self._first.append((revision, pin))

    def _is_unchanged(self, changed: int, revision: int) -> bool:
        """Return whether a key that was read at `revision` was the same at the first read's."""
        first, _ = self._first[0]
        return revision == first or 0 < changed <= first < revision

    def _pin(self) -> P:
        revision, pin = self._first[0]
        if pin is None:
            pin = self._pin_class(self._calls, self._timeout, OPTIONAL_PIN)
            pin.revision = revision
            self._first[0] = revision, pin
        return pin

"""The primitives that a shared Store and a shared Engine implement alike, as calls to the node.

Each returns its result or, for an Engine, an awaitable of it.
"""

from __future__ import annotations

import importlib
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from dengine._core.calls import writes
from dengine._core.calls.store import as_bytes
from dengine._core.store.scan import Part
from dengine._model.arguments import RangeArguments
from dengine._model.outcomes import failure
from dengine._model.types import PAGE_ITEMS, Page, item_of
from dengine._recipes.interfaces import MachineProxy
from dengine._recipes.locks import QueuePosition
from dengine._shared.attachment import Attachment
from dengine._shared.pins import RemotePin
from dengine._shared.readers import LazyReader
from dengine.errors import RequestError

if TYPE_CHECKING:
    from dengine._core.shared.calls import SharedCalls
    from dengine._machines.base import Machine, Method
else:
    SharedCalls = object


class NodeCalls(SharedCalls):
    """A mixin for the subclasses of SharedCalls."""

    _attachment: Attachment
    _lazy_reader: type[LazyReader]

    def _bind(self, attachment: Attachment) -> None:
        raise NotImplementedError

    def __reduce__(self) -> tuple[Any, ...]:
        return rebuild, (type(self), self._attachment)

    def __copy__(self) -> Any:
        """Return another handle, which can be closed independently."""
        from copy import deepcopy

        return deepcopy(self)

    def __del__(self) -> None:
        if self._attachment.usable:  # not after exit, when the modules' globals may be gone
            self._attachment.close(wait=False)

    def _pin(self, *, consistency: str | None = None, timeout: float | None = None) -> Any:
        return RemotePin(self, timeout).take(consistency)

    def _item(self, key: Any, consistency: str | None, timeout: float | None) -> Any:
        return self._call(
            "item", as_bytes(key), convert=item_of, consistency=consistency, timeout=timeout
        )

    def _scan(self, of: RangeArguments, consistency: str | None, timeout: float | None) -> Any:
        limit, reverse = PAGE_ITEMS if of[3] is None else of[3], of[4]
        more = (*of[:3], limit + 1, reverse)  # the key after a page is where the next one begins
        if limit and (found := self._direct_range(more, Part.PAIRS, consistency, timeout)):
            rows, revision = found
            bound = rows[limit - reverse][0] if len(rows) > limit else None
            return self._finished(Page(rows[:limit], revision, bound))
        return self._call(
            "scan",
            of,
            convert=lambda page: Page([*map(tuple, page[0])], *page[1:]),
            consistency=consistency,
            timeout=timeout,
        )

    def _reader(self, timeout: float | None) -> Any:
        if not self._attachment.node.pins_with_reads:
            return super()._reader(timeout)  # type: ignore[misc]
        return self._finished((self._lazy_reader(self, timeout, False), True))

    def _first_reader(self, timeout: float | None) -> Any:
        if not self._attachment.node.is_mapped:
            return self._reader(timeout)
        reader = self._lazy_reader(self, timeout, self._attachment.has_history)
        return self._finished((reader, True))

    def _renew(self, ids: Collection[int], timeout: float) -> Any:
        return self._call("renew", list(ids), timeout=timeout)

    def _keys_of(self, id: int, timeout: float | None) -> Any:
        return self._call("lease_keys", id, consistency="linearizable", timeout=timeout)

    def _join_lock(
        self, key: bytes, value: str, lease: int, ttl: float, timeout: float | None
    ) -> Any:
        if self._attachment.level < 5:  # a node of 0.5 would close the connection
            raise failure("NOT_UPGRADED")
        return self._commit(writes.lock(key, value, lease, ttl), timeout)

    def _lock_position(self, prefix: bytes, key: bytes, token: int, timeout: float) -> Any:
        return self._call(
            "lock_position",
            prefix,
            key,
            token,
            timeout=min(timeout, 60),
            convert=lambda found: QueuePosition(*found),
        )

    def _machine(self, name: str, kind: type[Machine] | None) -> Any:
        self._attachment.check()
        paths = self._attachment.options.settings["machines"]
        if not paths:
            raise RequestError("this store has no machines; open it with machines={name: class}")
        if name not in paths:
            raise RequestError(f"there is no machine {name!r}; available: {', '.join(paths)}")
        if kind is None:
            module, _, attribute = paths[name].partition(":")
            with suppress(ImportError, AttributeError):  # then only the node knows the types
                kind = getattr(importlib.import_module(module), attribute)
        return SharedMachine(self, name, kind)


def rebuild(kind: type[NodeCalls], attachment: Attachment) -> NodeCalls:
    handle = kind.__new__(kind)
    handle._bind(attachment)
    return handle


class SharedMachine(MachineProxy):
    """Calls a state machine in the node's process."""

    def __init__(self, calls: SharedCalls, name: str, kind: type[Machine] | None) -> None:
        from dengine._machines.base import methods_of

        self._calls, self._name, self._kind = calls, name, kind
        self._methods: dict[str, Method] = {} if kind is None else methods_of(kind)

    def __reduce__(self) -> tuple[Any, ...]:
        return SharedMachine, (self._calls, self._name, self._kind)

    def __getattr__(self, name: str) -> Callable[..., Any]:
        if name.startswith("__"):
            raise AttributeError(name)
        method = self._methods.get(name)
        if method is None and self._methods:
            raise RequestError(
                f"the machine {self._name!r} has no command {name!r}; available: "
                f"{', '.join(self._methods)}"
            )

        def call(
            *args: Any, consistency: str | None = None, timeout: float | None = None, **named: Any
        ) -> Any:
            given = (args, named) if method is None else method.for_node(args, named)
            return self._calls._call(
                "machine",
                self._name,
                name,
                *given,
                consistency=consistency,
                timeout=timeout,
                convert=None if method is None else method.result,
                retry="in_session" if method is None or method.changes else "always",
            )

        return call

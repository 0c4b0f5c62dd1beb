"""What a shared Store and a shared Engine do alike without waiting: copies and machine proxies.

Pickles name `rebuild` and `SharedMachine`. The primitives that wait are in backend/.
"""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Self, cast

import dengine
from dengine import _later as later
from dengine._api.interfaces import MachineProxy
from dengine._shared.attachment import CONNECT_S, Attachment
from dengine.errors import RequestError, ResultError

if TYPE_CHECKING:
    from dengine._core.shared.calls import EngineCalls, SharedCalls, StoreCalls
    from dengine._machines.base import Machine
    from dengine._machines.method import Method
else:
    SharedCalls = object

LOOP_WAIT_S = 2.0  # how long the first call of a machine may block an event loop to find its node


class SharedHandle(SharedCalls):
    """A mixin for the subclasses of SharedCalls."""

    _attachment: Attachment

    def _bind(self, attachment: Attachment) -> None:
        raise NotImplementedError

    def __reduce__(self) -> tuple[object, ...]:
        return rebuild, (type(self), self._attachment)

    def __copy__(self) -> Self:
        """Return another handle, which can be closed independently."""
        return later.copy.deepcopy(self)

    def __del__(self) -> None:
        # After exit the attachment is unusable, and the modules' globals may already be gone.
        if self._attachment.usable:
            self._attachment.close(wait=False)


def open_attachment(attachment: Attachment) -> None:
    """Attach to the node, and restart a helper whose state machines are older than the caller's."""
    own = attachment.options
    attachment.open()
    if own.settings["machines"] and not attachment.is_served:
        try:
            dengine._shared.machine_code.reload(attachment, own)
        except BaseException:
            attachment.close(wait=False)
            raise


def rebuild(kind: type[SharedHandle], attachment: Attachment) -> SharedHandle:
    handle = kind.__new__(kind)
    handle._bind(attachment)
    return handle


def machine_class(
    attachment: Attachment, name: str, kind: type[Machine] | None
) -> type[Machine] | None:
    """Return `kind`, or else the class that the node runs. Raise RequestError if it has none."""
    attachment.check()
    paths = attachment.options.settings["machines"]
    if not paths:
        raise RequestError("this store has no machines; open it with machines={name: class}")
    if name not in paths:
        raise RequestError(f"there is no machine {name!r}; available: {', '.join(paths)}")
    return kind or dengine._shared.machine_code.imported(paths[name])


class SharedMachine(MachineProxy):
    """Calls a state machine in the node's process."""

    def __init__(
        self, calls: StoreCalls | EngineCalls, name: str, kind: type[Machine] | None
    ) -> None:
        self._calls = calls
        self._attachment = cast(Attachment, calls._attachment)
        self._name = name
        self._kind = kind
        self._methods: dict[str, Method] = (
            {} if kind is None else dengine._machines.method.methods_of(kind)
        )

    def _check_code(self, method: str, timeout: float | None) -> None:
        """Raise ConfigError if the node would run older code than this process has."""
        assert self._kind is not None
        attachment = self._attachment
        # The hashes of the node's code are known only after the first connection.
        if not attachment.code:
            in_loop = "asyncio" in sys.modules and sys.modules["asyncio"]._get_running_loop()
            attachment.connect(LOOP_WAIT_S if in_loop else timeout or CONNECT_S).shutdown()
        code = attachment.code
        refused = dengine._shared.machine_code.refusals(attachment, self._name, self._kind)
        attachment.on_link = dengine._shared.machine_code.send_refusals
        attachment.checked[self._name, self._kind] = code, refused
        if method in refused:
            dengine._shared.machine_code.require_code(attachment, self._name, self._kind, method)

    def __reduce__(self) -> tuple[object, ...]:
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
            *args: object,
            consistency: str | None = None,
            timeout: float | None = None,
            **named: object,
        ) -> object:
            code, refused = self._attachment.checked.get((self._name, self._kind), (None, ()))
            if method and (code is not self._attachment.code or name in refused):
                self._check_code(name, timeout)
            given = (
                dengine._values.offsets.for_sending((args, named))
                if method is None
                else method.for_node(args, named)
            )
            return self._calls._call(
                "machine",
                self._name,
                name,
                *given,
                consistency=consistency,
                timeout=timeout,
                convert=None if method is None else method.received,
                retry="in_session" if method is None or method.changes else "always",
            )

        return call if method else partial(as_plain_data, call)


def as_plain_data(call: Callable[..., Any], /, *args: object, **named: object) -> object:
    """Make a call for a process that lacks the machine's class, and so expects plain data."""

    def result_in(error: ResultError) -> object:
        if error._plain is None:
            raise error
        return later.msgspec.msgpack.decode(error._plain)

    async def awaited(pending: Awaitable[object]) -> object:
        try:
            return await pending
        except ResultError as error:
            return result_in(error)

    try:
        result = call(*args, **named)
    except ResultError as error:
        return result_in(error)
    return awaited(result) if hasattr(result, "__await__") else result

"""What differs between Cache and AsyncCache, above all `memoize`. _keys.py derives its keys.

After a miss, a caller takes the lock PREFIX l/HASH and looks again. If it then stores no result, it
writes PREFIX l/HASH/failed, so that those who were waiting run the function side by side.

Before they remove an entry, `delete` and `clear` write PREFIX o/TOKEN for the holder of its lock,
attached to the holder's lease. The holder then stores nothing, as it may have read older data. They
cannot tell any other caller, so a result is stored only by a transaction that finds its lock held.

A key from `key=` does not name the function, so the ID in the entry's header does; see `mark`.

Both functions named `memoized` are part of the key of any function that captures a memoized one, as
_keys.py hashes their bytecode and the names of their variables. Editing either turns the stored
results of such functions into misses.
"""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from functools import partial, wraps
from inspect import iscoroutinefunction, unwrap
from math import inf
from typing import TYPE_CHECKING, Any, NoReturn, ParamSpec, TypeVar, get_origin, get_type_hints
from zlib import crc32

import dengine
from dengine import _later as later
from dengine._api.blocking import resolve, run_blocking
from dengine._api.once import Turn, exclusively, is_async, is_held, not_async
from dengine._model.arguments import Duration
from dengine._model.interrupts import ignoring, pass_interrupt
from dengine._model.names import WAITERS, masked
from dengine._system.reasons import reason
from dengine._system.unpatched import monotonic
from dengine._values.codecs import Codec, codec_of
from dengine.cache._base import BaseCache
from dengine.cache._entries import LONG_KEY, deadline_after
from dengine.cache._keys import Keys, examine_code, name_of
from dengine.cache._layout import HEADER_BYTES, Operation, is_live
from dengine.errors import (
    ArgumentError,
    Error,
    FatalError,
    NoSpaceError,
    OverloadedError,
    TooLargeError,
    UnavailableError,
)

if TYPE_CHECKING:
    from dengine._api.locks import Lock
    from dengine._api.locks.tasks import AsyncLock
    from dengine.cache._store import CacheStore

log = later.Logger("dengine.cache")
LOCK_TTL_S = 10  # how long other callers wait for a process that died while computing a result
PAUSE_S = 5.0  # how long a function goes without a store that did not respond
STORE_ERRORS = UnavailableError, FatalError, NoSpaceError, TooLargeError
MARK_BYTES = 5
TAG_BYTES = 2  # begin a mark, and are the same for all functions
MARK = slice(HEADER_BYTES - 1 - MARK_BYTES, HEADER_BYTES - 1)  # the end of an entry's ID
P = ParamSpec("P")
R = TypeVar("R")


class CacheBase(BaseCache):
    """What only Cache has."""

    def __contains__(self, key: str) -> bool:
        return is_live(self._reads.get(self._entries.key(key)))

    def memoize(
        self, *, ttl: Duration | None = None, key: Callable[..., str] | None = None
    ) -> Callable[[Callable[P, R]], Callable[P, R]]:
        """Return a decorator that caches results. Concurrent callers wait for one computation.

        Results are decoded to the function's annotated result type. Exceptions are not cached. A
        result is returned uncached if that type cannot be used, if it would not be read back
        equal, or if the store is full or unavailable.

        The default key covers the function's name, code, defaults, captured values and arguments,
        with the order of dicts and of `**kwargs`.

        Args:
            ttl: How long a result is kept. By default, it stays until it is evicted.
            key: A function that maps the arguments to a str, which is then the whole key. Most
                methods need one, and it lets you `delete` a result. A function never gets the
                result of another with that key.
        """

        def decorate(function: Callable[P, R]) -> Callable[P, R]:
            results = Results(self, function, ttl, key)

            @wraps(function)
            def memoized(*args: P.args, **named: P.kwargs) -> R:
                name = results.key_of(args, named)
                # This is `Results.get_async`, written out because a hit takes only a few calls.
                entries, entry, owner = results.cache._entries, None, results.owner
                try:
                    if not (results.resume_at and results.is_paused()):
                        entry = entries.store.get(
                            entries.key(name)
                            if owner or len(name) >= LONG_KEY
                            else entries.short + name
                        )
                except STORE_ERRORS as error:
                    results.note(name, error)
                value: R = entries.value_of(
                    name, entry, results.codec or results.make_codec(), results
                )
                if owner:
                    value = results.if_own(name, entry, value)
                if value is results:
                    miss = Miss(results, name)
                    # The function is called here and not inside `miss`, so that a recursive
                    # function needs no extra stack frame for each level.
                    try:
                        miss.begin()
                        if not miss.has_value:
                            run_blocking(miss.save(not_async(function(*args, **named))))
                        miss.end()
                    except Exception:
                        miss.end()
                        raise
                    finally:
                        miss.turn.end()
                    value = miss.value
                return value

            return memoized

        return decorate


class AsyncCacheBase(BaseCache):
    """What only AsyncCache has."""

    _is_async = True

    def memoize(
        self,
        *,
        ttl: Duration | None = None,
        key: Callable[..., str] | None = None,
    ) -> Callable[[Callable[P, Awaitable[R]]], Callable[P, Coroutine[Any, Any, R]]]:
        """Return a decorator that caches the results of an async function. See `Cache.memoize`."""

        def decorate(function: Callable[P, Awaitable[R]]) -> Callable[P, Coroutine[Any, Any, R]]:
            results = Results(self, function, ttl, key)

            @wraps(function)
            async def memoized(*args: P.args, **named: P.kwargs) -> R:
                name = results.key_of(args, named)
                value: R = await results.get_async(name, results.cache._store)
                if value is results:
                    value = await Miss(results, name).compute(partial(function, *args, **named))
                return value

            return memoized

        return decorate


class Results:
    """The results of one function in a cache.

    It stands for a missing result itself, as joblib would copy any other marker with the function.
    """

    def __init__(
        self,
        cache: BaseCache,
        function: Callable[..., object],
        ttl: Duration | None,
        key: Callable[..., str] | None,
    ) -> None:
        deadline_after(ttl)  # raises if the TTL is invalid
        if iscoroutinefunction(function) and not is_async(cache._store):
            raise ArgumentError("the function is async; memoize it with an AsyncCache")
        self.cache = cache
        self.__wrapped__ = function
        self.ttl = ttl
        self.keys: Keys | None = None
        self.key_of: Callable[[tuple[Any, ...], dict[str, object]], str]
        if key is None:
            self.keys = Keys(function, cache._store)
            self.key_of = self.keys.key
        else:
            self.key_of = lambda args, named: key(*args, **named)
        self.owner = 0 if key is None else owner_of(function)
        self.kind: object = None  # the result type, if another process has resolved it
        self.codec: Codec | None = None
        # Caching is paused until this time after an outage, and for ever if the result type cannot
        # be used.
        self.resume_at = 0.0
        self.has_warned = False  # about a result that cannot be encoded

    def __getstate__(self) -> dict[str, object]:
        # Resolve the result type before pickling. joblib sends only the globals that the function's
        # body uses, so the other process may be unable to resolve the annotation.
        with ignoring(Exception):
            self.kind = result_type(self.__wrapped__)
        return vars(self) | {"codec": None, "resume_at": 0.0}

    def make_codec(self) -> Codec:
        """Called on first use, to allow forward references."""
        codec = self.cache._codec
        if (name := self.cache._codec_name) in ("json", "msgpack"):
            try:
                check_annotation(kind := self.kind or result_type(self.__wrapped__))
                codec = codec_of(name, kind, for_result=True)
            except Exception as error:  # evaluating an annotation can raise anything
                pass_interrupt(error)
                self.warn(f"its annotation cannot be used: {error}")
                codec = Codec(unusable, unusable)
                self.resume_at = inf
        self.codec = codec
        return codec

    async def get_async(self, key: str, reads: CacheStore) -> Any:
        """Return the result, or `self` if there is none. This works on any store."""
        entries = self.cache._entries
        entry = None
        try:
            if not self.is_paused():
                read = reads.get(entries.key(key))
                entry = await read if entries.is_async else read
        except STORE_ERRORS as error:
            self.note(key, error)
        value = entries.value_of(key, entry, self.codec or self.make_codec(), self)
        if value is not self:
            await entries.record_if_due()
        return self.if_own(key, entry, value) if self.owner else value

    def if_own(self, key: str, entry: bytes | None, value: Any) -> Any:
        """Return the value, unless another function stored it."""
        if value is self or entry is None:
            return value
        found = entry[MARK]
        own = mark(self.owner, key)
        if found == own:
            return value
        # An entry without a mark is from `set` or from version 0.3, and any function may use it.
        is_marked = found[:TAG_BYTES] == own[:TAG_BYTES]
        return self if is_marked else value

    async def set(self, key: str, payload: bytes, lock_name: str, token: int) -> None:
        entries = self.cache._entries
        name = entries.key(key)
        codec = self.codec or self.make_codec()
        if self.owner:
            entries = entries.marking(mark(self.owner, key))
        old = None
        outdated = entries.outdated_key(token)
        held: Operation = {"prefix": lock_name.encode() + WAITERS, "oldest": token}
        conditions: list[Operation] = [held, {"key": outdated, "exists": False}]
        while not await entries.replace(name, old, payload, deadline_after(self.ttl), *conditions):
            if await entries.read(outdated) is not None:
                return
            if not await entries.index.commit([held], []):
                self.warn("it lost its lock while it ran, and may have missed a `delete`")
                return
            old = await entries.read(name)
            if self.if_own(key, old, entries.value_of(key, old, codec, self)) is not self:
                return  # it was set while the function ran, and so may be newer

    def is_paused(self) -> bool:
        return monotonic() < self.resume_at

    def warn(self, why: str) -> None:
        if not self.has_warned:
            self.has_warned = True
            log.warning("a result of %s is not cached: %s", name_of(self.__wrapped__), why)

    def note(self, key: str, error: Error) -> None:
        name = name_of(self.__wrapped__)
        where = masked(self.cache._entries.key(key))
        log.warning("the result of %s is not cached in %.200r: %s", name, where, error)
        # These refusals come quickly. Other errors may take a timeout, so caching pauses.
        if not isinstance(error, (NoSpaceError, OverloadedError, TooLargeError)):
            self.resume_at = max(self.resume_at, monotonic() + PAUSE_S)


class Miss:
    """A call that found no result. It uses `begin` and `end`, or `compute` if it is async."""

    def __init__(self, results: Results, key: str) -> None:
        self.results = results
        self.key = key
        self.store = results.cache._store
        self.latest = results.cache._entries.latest
        self.lock_name = results.cache._entries.lock_name(key)
        self.token = 0  # of the lock, once it is taken
        self.turn = Turn(self.store, self.lock_name, LOCK_TTL_S)
        self.value: Any = results
        # A function may call another that has the same `key=`, which must not wait for its lock.
        self.takes_lock = not (results.owner and is_held(self.store, self.lock_name))
        self.is_awaited = False  # whether the call holds the lock and has yet to store a result
        self.is_current = results.keys is None or results.keys.begin()

    @property
    def has_value(self) -> bool:
        return self.value is not self.results

    def begin(self) -> None:
        try:
            if self.takes_lock and not self.results.is_paused():
                run_blocking(self.look_again(self.turn.take()))
        except STORE_ERRORS as error:
            self.results.note(self.key, error)
        if not self.is_awaited:
            self.turn.end()

    def end(self) -> None:
        run_blocking(self.dismiss_waiters())
        self.turn.end()

    async def compute(self, function: Callable[[], object]) -> Any:
        async def run(lock: AsyncLock) -> None:
            await self.look_again(lock)
            if self.is_awaited:
                try:
                    await self.save(await resolve(function()))
                except Exception:
                    await self.dismiss_waiters()
                    raise
                await self.dismiss_waiters()

        try:
            if self.takes_lock and not self.results.is_paused():
                await exclusively(self.store, self.lock_name, run, LOCK_TTL_S)
        except STORE_ERRORS as error:
            # The error comes from the function itself and not from the cache, so it propagates.
            if self.is_awaited:
                raise
            self.results.note(self.key, error)
        if not self.has_value:
            await self.save(await resolve(function()))
        return self.value

    async def look_again(self, lock: Lock | AsyncLock) -> None:
        key = self.key if self.results.keys is None else self.results.keys.current(self.key)
        self.value = await self.results.get_async(key, self.latest)
        self.token = lock.token
        if not (self.has_value or self.results.is_paused()):
            failure = await resolve(self.latest.entry(f"{self.lock_name}/failed"))
            self.is_awaited = failure is None or failure.mod_revision < lock.token

    async def save(self, result: object) -> None:
        codec = self.results.codec or self.results.make_codec()
        try:
            # Return the decoded value, so that a miss gives the same types as a hit.
            payload, self.value = round_trip(codec, result)
        except Exception as error:  # a serializer or validator can raise anything
            pass_interrupt(error)
            self.value = result
            self.results.warn(reason(error))
            return
        key: str | None = self.key
        if self.results.keys is not None:
            key = self.results.keys.finish(self.key) if self.is_current else None
        try:
            if key is not None and self.is_awaited and not self.results.is_paused():
                await self.results.set(key, payload, self.lock_name, self.token)
                self.is_awaited = False
        except STORE_ERRORS as error:
            self.results.note(self.key, error)

    async def dismiss_waiters(self) -> None:
        if self.is_awaited and not self.results.is_paused():
            with suppress(Error):
                if await resolve(self.latest.count(self.lock_name)) > 1:
                    await resolve(self.store.put(f"{self.lock_name}/failed", "", ttl=LOCK_TTL_S))


def owner_of(function: Callable[..., object]) -> int:
    """Return a number other than 0 that tells a function from others that use the same `key=`."""
    name = name_of(function)
    code = getattr(function, "__code__", None) if name.endswith("<lambda>") else None
    code_hash = None if code is None else examine_code(code).hash
    return crc32(repr((name, code_hash)).encode()) or 1


def mark(owner: int, key: str) -> bytes:
    """Return two bytes that tell a marked ID from a random one, and three for the function.

    All depend on the key, so that the IDs of one function's entries still differ.
    """
    data = key.encode()
    tag = crc32(data) >> 16
    function = crc32(data, owner) >> 8
    return (tag << 24 | function).to_bytes(MARK_BYTES)


def result_type(function: Callable[..., object]) -> object:
    """Return the annotated result type. Annotations of arguments need not be resolvable."""

    def stub() -> None: ...

    function = unwrap(function)
    if sys.version_info >= (3, 14) and hasattr(function, "__annotate__"):
        as_references = later.annotationlib.Format.FORWARDREF
        annotations = later.annotationlib.get_annotations(function, format=as_references)
    else:
        annotations = getattr(function, "__annotations__", {})
    stub.__annotations__ = {"return": annotations.get("return", Any)}
    return get_type_hints(stub, getattr(function, "__globals__", {}))["return"]


def check_annotation(kind: object) -> None:
    """Raise TypeError if an annotation does not say which classes a result must be read as."""
    records = dengine._values.records
    # Even a bare `NDArray` is precise enough, since each array is stored with its dtype.
    if dengine._values.numpy_types.is_array(kind):
        return
    for each in records.types_in(kind):
        if records.is_iterable(each):
            raise TypeError(f"{each} does not say how to read it back, as a list or tuple would")
    outer = records.types_in(kind, in_records=False)
    # The variables of an alias such as `NDArray[float32]` stand for its arguments.
    filled_in = [
        variable
        for each in outer
        for variable in getattr(get_origin(each), "__type_params__", ())
        if variable not in getattr(kind, "__parameters__", ())
    ]
    for each in outer:
        if records.is_bounded(each) and each not in filled_in:
            raise TypeError(f"the type variable {each} would be read as its bound")


def round_trip(codec: Codec, result: object) -> tuple[bytes, object]:
    """Return the bytes to store, and the value that they decode to."""
    if codec.round_trip is not None:
        return codec.round_trip(result)
    payload = codec.dumps(result)
    return payload, codec.loads(payload)


def unusable(_: object) -> NoReturn:
    raise TypeError("the function's annotation cannot be used")

"""The method `memoize` of both caches. It reads and writes only through their `get` and `set`."""
from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Coroutine
from functools import cached_property, partial, wraps
from inspect import iscoroutinefunction
from typing import Any, ParamSpec, TypeVar

from dengine._model.arguments import Duration
from dengine._model.codecs import Codec, codec_of
from dengine._recipes.blocking import resolve, run_blocking
from dengine._recipes.once import call, exclusively, is_async
from dengine.cache._entries import deadline_after, digest
from dengine.cache._keys import key_function, result_type
from dengine.errors import ArgumentError, NoMemoryError, NoSpaceError, TooLargeError

log = logging.getLogger("dengine.cache")
LOCK_TTL_S = 10  # how long other callers wait for a process that died while computing a result
MISSING: Any = object()
P = ParamSpec("P")
R = TypeVar("R")


class MemoizeMethod:
    """The method that Cache inherits."""

    def memoize(self, *, ttl: Duration | None = None,
                key: Callable[..., str] | None = None) -> Callable[[Callable[P, R]],
                                                                   Callable[P, R]]:
        """Return a decorator that caches results. Concurrent callers wait for one computation.

        Results are decoded to the function's annotated result type. Exceptions are not cached. The
        key consists of the function's name and arguments, unless you pass a function `key` that
        maps the arguments to a str. Methods need that, as do closures that differ only in captured
        objects other than functions, numbers and strings. It also lets you `delete` a result.
        """
        def decorate(function: Callable[P, R]) -> Callable[P, R]:
            results = Results(self, function, ttl, key)

            @wraps(function)
            def memoized(*args: P.args, **named: P.kwargs) -> R:
                name = results.key_of(*args, **named)
                value: R = results.view.get(name, MISSING)
                if value is MISSING:
                    value = run_blocking(results.compute(name, partial(function, *args, **named)))
                return value

            return memoized

        return decorate


class AsyncMemoizeMethod:
    """The method that AsyncCache inherits."""

    def memoize(self, *, ttl: Duration | None = None, key: Callable[..., str] | None = None,
                ) -> Callable[[Callable[P, Awaitable[R]]], Callable[P, Coroutine[Any, Any, R]]]:
        """Return a decorator that caches the results of an async function. See `Cache.memoize`."""
        def decorate(function: Callable[P, Awaitable[R]]) -> Callable[P, Coroutine[Any, Any, R]]:
            results = Results(self, function, ttl, key)

            @wraps(function)
            async def memoized(*args: P.args, **named: P.kwargs) -> R:
                name = results.key_of(*args, **named)
                value: R = await results.view.get(name, MISSING)
                if value is MISSING:
                    value = await results.compute(name, partial(function, *args, **named))
                return value

            return memoized

        return decorate


class Results:
    """The results of one function in a cache."""

    def __init__(self, cache: Any, function: Callable[..., Any], ttl: Duration | None,
                 key: Callable[..., str] | None) -> None:
        deadline_after(ttl)
        if iscoroutinefunction(function) and not is_async(cache._store):
            raise ArgumentError("the function is async; memoize it with an AsyncCache")
        self.cache, self.function, self.ttl = cache, function, ttl
        self.key_of = key or key_function(function)

    @cached_property
    def codec(self) -> Codec:
        """Made on first use, to allow forward references."""
        codec: Codec = self.cache._codec
        if (name := self.cache._codec_name) in ("json", "msgpack"):
            codec = codec_of(name, result_type(self.function))
        return codec

    @cached_property
    def view(self) -> Any:
        """A shallow copy of the cache whose `get` returns results, and whose `set` takes bytes."""
        view = object.__new__(type(self.cache))
        vars(view).update(vars(self.cache), _codec=Codec(bytes, self.codec.loads))
        return view

    async def compute(self, key: str, function: Callable[[], Any]) -> Any:
        store, has_started = self.cache._store, False

        async def run() -> Any:
            nonlocal has_started
            has_started = True
            if (value := await resolve(self.view.get(key, MISSING))) is not MISSING:
                return value
            payload = self.codec.encode(key, await call(store, function))
            try:
                await resolve(self.view.set(key, payload, ttl=self.ttl))
            except (TooLargeError, NoSpaceError, NoMemoryError) as error:
                log.warning("the result for %.200r is not cached: %s", key, error)
            return self.codec.decode(key, payload)  # so that a miss returns the same types as a hit

        try:
            return await exclusively(store, f"{self.cache._entries.prefix}l/{digest(key)}", run,
                                     LOCK_TTL_S)
        except (NoSpaceError, NoMemoryError):
            if has_started:
                raise
        return await run()  # there is no space for the lock

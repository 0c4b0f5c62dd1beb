"""The cachelib cache under a path for which Flask-Caching passes its settings.

app.config["CACHE_TYPE"] = "dengine.contrib.flask_caching.DengineCache"
app.config["CACHE_OPTIONS"] = {"url": "./data"}
"""

from __future__ import annotations

from typing import Any, Self

from flask_caching.backends.base import BaseCache

from dengine.contrib import cachelib


class DengineCache(cachelib.DengineCache, BaseCache):
    """Each CACHE_KEY_PREFIX is a separate cache. The option `key_prefix` is appended to it."""

    @classmethod
    def factory(
        cls, app: Any, config: dict[str, Any], args: list[Any], kwargs: dict[str, Any]
    ) -> Self:
        if prefix := cachelib.flask_key_prefix(config):
            kwargs = kwargs | {"key_prefix": prefix + kwargs.get("key_prefix", "")}
        return cls(*args, **kwargs)

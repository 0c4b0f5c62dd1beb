"""The cachelib cache under a path for which Flask-Caching passes its settings.

app.config["CACHE_TYPE"] = "dengine.contrib.flask_caching.DengineCache"
app.config["CACHE_OPTIONS"] = {"url": "./data"}
"""

from __future__ import annotations

from typing import Any, Self

from flask_caching.backends.base import BaseCache

from dengine.contrib import cachelib


class DengineCache(cachelib.DengineCache, BaseCache):
    """Each CACHE_KEY_PREFIX is a separate cache. Pass the options in CACHE_OPTIONS.

    Args:
        url: The directory or cluster, as for `dengine.connect`.
        key_prefix: Is appended to CACHE_KEY_PREFIX. It is empty by default.
        max_bytes: The most that the entries of this prefix take together, 64 MiB by default.
    """

    ignore_errors = True  # until Flask-Caching 2.4, `delete_many` reads this after a missing key

    @classmethod
    def factory(
        cls, app: Any, config: dict[str, Any], args: list[Any], kwargs: dict[str, Any]
    ) -> Self:
        if prefix := cachelib.flask_key_prefix(config):
            kwargs = kwargs | {"key_prefix": prefix + kwargs.get("key_prefix", "")}
        return cls(*args, **kwargs)

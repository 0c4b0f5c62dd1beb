"""Cache and AsyncCache: a bounded cache of Python values in any store or client."""

from dengine.cache._async import AsyncCache
from dengine.cache._base import MAX_BYTES
from dengine.cache._sync import Cache

__all__ = ["MAX_BYTES", "AsyncCache", "Cache"]

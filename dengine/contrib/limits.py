"""A storage for `limits`, and so for Flask-Limiter and slowapi, with all three strategies.

Importing this module registers the URLs of `connect` with the prefix `dengine+`:

    limits.storage.storage_from_string("dengine+file:./data")

Windows follow the wall clock. TTLs only remove keys that no longer matter.

    limits/fixed/KEY             the count, and under until/KEY the end of its window
    limits/moving/KEY            the time of the last hit, and the total cost of all hits
    limits/hits/KEY/TIME/TOTAL   one hit, with the total before it
    limits/sliding/KEY/WINDOW    the count
"""

from __future__ import annotations

from math import floor

from limits.errors import ConfigurationError
from limits.storage import MovingWindowSupport, SlidingWindowCounterSupport, Storage
from limits.storage.base import TimestampedSlidingWindow

from dengine._api.many import Progress
from dengine._api.transact import backoff
from dengine._digest import blake2b
from dengine._system.unpatched import monotonic, sleep, time
from dengine.contrib._backend import Backend, segment, unchanged, warn_once
from dengine.errors import ArgumentError, ConfigError, Error

SCHEMES = ["dengine+file", "dengine+http", "dengine+https", "dengine+unix"]
SPARE_S = 1  # keys outlive their window by this much


class DengineStorage(
    Backend, Storage, MovingWindowSupport, SlidingWindowCounterSupport, TimestampedSlidingWindow
):
    """Rate limits that are exact across processes.

    Args:
        uri: "dengine+", followed by a URL of `dengine.connect`.
        wrap_exceptions: If true, errors of the store are raised as the StorageError of `limits`. It
            is false by default.
        key_prefix: Each prefix has separate limits. It is empty by default.
    """

    STORAGE_SCHEME = SCHEMES

    def __init__(
        self, uri: str, wrap_exceptions: bool = False, key_prefix: str = "", **others: object
    ) -> None:
        for name in others:
            warn_once(f"the storage option {name} has no effect; use key_prefix or wrap_exceptions")
        Storage.__init__(self, uri, wrap_exceptions)
        try:
            Backend.__init__(self, uri.removeprefix("dengine+"))
        except ConfigError as error:
            raise ConfigurationError(str(error)) from None
        self.prefix = f"limits/{segment(key_prefix)}"

    @property
    def base_exceptions(self) -> type[Exception]:
        return Error

    def _key(self, kind: str, key: str) -> str:
        """Hash the key, which contains text from requests, of any length."""
        digest = blake2b(key.encode(errors="surrogatepass"), 16).hex()
        return f"{self.prefix}{kind}/{digest}"

    def check(self) -> bool:
        try:
            self._current_store.entry(self.prefix)
        except Error:
            return False
        return True

    def reset(self) -> int:
        with Progress("deleted") as progress:
            for kind in ("fixed", "moving", "sliding"):
                progress.count += self._current_store.delete_range(f"{self.prefix}{kind}/")
            self._current_store.delete_range(self.prefix)
        return progress.count

    def clear(self, key: str) -> None:
        deletes = [
            {"delete": {"key": self._key(kind, key)}} for kind in ("fixed", "until", "moving")
        ]
        results = self._current_store.txn((), deletes).results
        # A deduplicated retry has no results, so any of the keys may have been deleted.
        with Progress("deleted", sum(map(bool, results or deletes))):
            self._current_store.delete_range(self._key("hits", key))

    # ------------------------------------------------------------------------------ fixed window
    def incr(self, key: str, expiry: int, amount: int = 1) -> int:
        count = self._key("fixed", key)
        until = self._key("until", key)
        now = time()
        ttl = expiry + SPARE_S
        amount = whole(amount)
        outcome = self._current_store.txn(
            [{"key": until, "value": {">": stamp(now)}}],
            [{"add": {"key": count, "n": amount, "ttl": ttl}}],
            [
                {"put": {"key": count, "value": str(amount), "ttl": ttl}},
                {"put": {"key": until, "value": stamp(now + expiry), "ttl": ttl}},
            ],
        )
        if not outcome.succeeded:
            return amount
        # A deduplicated retry has no results. The current count is at least as high.
        return int(outcome.results[0] if outcome.results else self._latest.get(count) or amount)

    def get(self, key: str) -> int:
        is_open = float(self._latest.get(self._key("until", key)) or 0) > time()
        return int(self._latest.get(self._key("fixed", key)) or 0) if is_open else 0

    def get_expiry(self, key: str) -> float:
        return max(float(self._latest.get(self._key("until", key)) or 0), time())

    # ----------------------------------------------------------------------------- moving window
    def _moving(self, key: str, expiry: int) -> tuple[bytes | None, float, int]:
        """Return the head, the time of the oldest hit in the window, and the cost since then."""
        head = self._latest.get(self._key("moving", key))
        hits = self._key("hits", key)
        now = time()
        oldest = self._latest.scan(hits, f"{hits}/{stamp(now - expiry)}", limit=1).items
        if head is None or not oldest:
            return head, now, 0
        oldest_key, _ = oldest[0]
        *_, at, before = oldest_key.split(b"/")
        _, total = head.split()
        return head, float(at), max(0, int(total) - int(before))

    def acquire_entry(self, key: str, limit: int, expiry: int, amount: int = 1) -> bool:
        name = self._key("moving", key)
        ttl = expiry + SPARE_S
        amount = whole(amount)
        conflicts = 0
        while True:
            started = monotonic()
            head, _, used = self._moving(key, expiry)
            if used + amount > limit:
                return False
            last, total = (head or b"0 0").split()
            at = stamp(max(time(), float(last)))  # keeps the hits in order if clocks differ
            hit = f"{self._key('hits', key)}/{at}/{int(total):020}"
            if self._current_store.txn(
                [unchanged(name, head)],
                [
                    {"put": {"key": name, "value": f"{at} {int(total) + amount}", "ttl": ttl}},
                    {"put": {"key": hit, "value": "", "ttl": ttl}},
                ],
            ).succeeded:
                return True
            conflicts += 1
            sleep(backoff(monotonic() - started, conflicts))

    def get_moving_window(self, key: str, limit: int, expiry: int) -> tuple[float, int]:
        _, oldest_at, used = self._moving(key, expiry)
        return oldest_at, used

    # -------------------------------------------------------------------- sliding window counter
    def _sliding(self, key: str, expiry: int) -> tuple[str, bytes | None, int, float]:
        """Return the current window's key and value, the previous count, and the seconds left."""
        now = time()
        previous, current = self.sliding_window_keys(self._key("sliding", key), expiry, now)
        value = self._latest.get(current)
        count = int(self._latest.get(previous) or 0)
        end = now + expiry - now % expiry
        return current, value, count, max(0.0, end - time())

    def acquire_sliding_window_entry(
        self, key: str, limit: int, expiry: int, amount: int = 1
    ) -> bool:
        amount = whole(amount)
        conflicts = 0
        while True:
            started = monotonic()
            name, value, previous, left = self._sliding(key, expiry)
            count = int(value or 0) + amount
            if floor(previous * left / expiry) + count > limit:
                return False
            put = {"key": name, "value": str(count), "ttl": left + expiry + SPARE_S}
            if self._current_store.txn([unchanged(name, value)], [{"put": put}]).succeeded:
                return True
            conflicts += 1
            sleep(backoff(monotonic() - started, conflicts))

    def get_sliding_window(self, key: str, expiry: int) -> tuple[int, float, int, float]:
        _, value, previous, left = self._sliding(key, expiry)
        return previous, left if previous else 0.0, int(value or 0), left + expiry

    def clear_sliding_window(self, key: str, expiry: int) -> None:
        self._current_store.delete_range(self._key("sliding", key))


def whole(cost: float) -> int:
    if cost % 1:
        raise ArgumentError(f"the cost must be a whole number, not {cost!r}")
    return int(cost)


def stamp(seconds: float) -> str:
    """Return a Unix time as text that sorts in order."""
    return f"{max(seconds, 0):019.6f}"

"""The pairs that a view's `update` has collected from an iterable, but not yet written.

Each call of a blocking store first writes those of its own thread. All stores share this registry,
because the iterable may reach the same data through another object.
"""

from __future__ import annotations

from collections.abc import Callable

# Maps the function that writes the pairs to the process and thread of that `update`.
DEFERRED: dict[Callable[[], None], tuple[int, int]] = {}

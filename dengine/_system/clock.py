"""The clock for timeouts. It keeps running when an application's tests use freezegun."""

import time
from functools import partial

if not hasattr(time, "clock_gettime"):  # Windows
    monotonic = partial(time.monotonic)  # freezegun would replace the function itself
else:
    monotonic = partial(time.clock_gettime, time.CLOCK_MONOTONIC)

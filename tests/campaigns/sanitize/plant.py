"""Commit one deliberate fault, to verify that the sanitizer build reports it."""

import sys

from tests.campaigns.sanitize.races import PLANTS, misaligned, over_read, run, use_after_free

TIMEOUT_S = 20.0  # upper bound on a busy machine; the race usually occurs at once
FAULTS = {"over-read": over_read, "use-after-free": use_after_free, "misaligned": misaligned}

if __name__ == "__main__":
    name = sys.argv[1]
    if name in FAULTS:
        FAULTS[name](33)
    else:
        assert name in PLANTS
        run(TIMEOUT_S, 1, name)

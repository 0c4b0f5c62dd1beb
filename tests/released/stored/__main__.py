"""Programs that store data with one version, and read it with any later one.

    PYTHONPATH=TREE python tests/released/stored PROGRAM write|read DIRECTORY RELEASE

`write` prints the content that its release has acknowledged, and `read` must print the same. Both
take the release that writes, as a tuple. The archives refer to the names of these modules and to
the types, commands and memoized functions in them, so add new ones, and leave these as they are.
"""

import json
import logging
import os
import sys
import time
from importlib import import_module

program, what, directory, release = sys.argv[1:]
logging.disable()
time.time = lambda: 1_800_000_000.0  # cache entries and rate limits expire by the wall clock
result = getattr(import_module(program), what)(directory, tuple(map(int, release.split("."))))
print(json.dumps(result), flush=True)
os._exit(0)  # a store that is still open takes no snapshot, so the reader replays its log

"""Runs in the guest: attaches to the node of a directory, and writes until memory is full."""

import sys
from pathlib import Path

import dengine
from dengine.errors import NoMemoryError

VALUE = bytes(range(256)) * 1024
MOST_VALUES = 1024  # twice the limit

with dengine.connect(sys.argv[1]) as store:
    for count in range(MOST_VALUES):
        try:
            store[f"fill/{count}"] = VALUE
        except NoMemoryError:
            break
    else:
        sys.exit("the node refused nothing")
    for number in range(count):
        assert store.get(f"fill/{number}", consistency="eventual") == VALUE
    assert "/memfd:dengine" in Path("/proc/self/maps").read_text(), "the reads were not direct"
    print(count * len(VALUE))

"""Converts Python values to bytes and back, and detects what a conversion would lose."""

from typing import TYPE_CHECKING

from dengine import _later as later

if TYPE_CHECKING:
    from dengine._values import codecs, models, npy, numpy_types, offsets, records, round_trips  # noqa: F401

later.import_on_use(globals())

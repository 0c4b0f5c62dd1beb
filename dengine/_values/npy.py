"""Arrays in numpy's file format, without pickle. This module imports numpy.

A stored value is input. Unlike `numpy.load`, the reader therefore allocates no more than the
value's size for the array, and passes only known kinds of dtypes to numpy.
"""

from __future__ import annotations

import re
from ast import literal_eval
from contextlib import suppress
from copy import deepcopy
from functools import lru_cache
from io import BytesIO
from math import prod
from typing import Any, NamedTuple

from dengine import _later as later
from dengine._model.types import Decode

numpy = later.load("numpy")  # an `import` would make PyInstaller package it with every program
ndarray = numpy.ndarray
descr_to_dtype = later.load("numpy.lib.format").descr_to_dtype

MAGIC = b"\x93NUMPY"
VERSION = slice(6, 8)  # follows the magic, and precedes the length of the header's text
# By version: where the header's text begins, after its length, and its encoding.
VERSIONS = {b"\1\0": (10, "latin-1"), b"\2\0": (12, "latin-1"), b"\3\0": (12, "utf-8")}
MAX_HEADER_BYTES = 10_000  # as in `numpy.load`
HEADERS = 1024  # bounds the cache of parsed headers
# The dtype is checked first, because numpy overflows on sizes with more digits, and crashes on some
# units of time.
TYPE = re.compile(r"[<>|=]?([biufcSUV][0-9]{1,8}|[Mm]8(\[([1-9][0-9]{0,8})?[A-Za-z]+\])?)")


class Layout(NamedTuple):
    """What a header says about its array."""

    shape: tuple[int, ...]
    dtype: Any
    order: str


def dumps(array: Any) -> bytes:
    """Raise TypeError or ValueError for anything that would not be read back as it is."""
    if type(array) not in (ndarray, numpy.memmap):
        raise TypeError(
            f"codec='npy' takes a numpy.ndarray, not {type(array).__name__}; convert it with "
            "numpy.asarray if that loses nothing, or use codec='pickle'"
        )
    dtype = array.dtype
    if not (dtype.hasobject or dtype.metadata or dtype.type is numpy.record):
        with suppress(ValueError):
            numpy.save(file := BytesIO(), array, allow_pickle=False)
            data = file.getvalue()
            # A dtype from another package is saved as void, so the header must be checked.
            if layout_of(header_of(data)).dtype == dtype:
                return data
    raise TypeError(f"the npy format cannot hold the dtype {dtype!s:.200}; use codec='pickle'")


def reader() -> Decode:
    """Return a function that decodes a value. It is fastest while the header stays the same."""
    # The last layout is kept in one tuple, so that threads replace it atomically. The initial size
    # of -1 matches no value.
    latest: tuple[bytes, int, tuple[int, ...], Any, int, str] = b"", -1, (), None, 0, "C"

    def loads(data: bytes) -> object:
        nonlocal latest
        header, size, shape, dtype, offset, order = latest
        if len(data) != size or not data.startswith(header):
            header = header_of(data)
            shape, dtype, order = layout_of(header)
            offset = len(header)
            size = offset + prod(shape) * dtype.itemsize
            if len(data) != size:
                raise ValueError(f"it has {len(data)} bytes, but its npy header describes {size}")
            if dtype.names:
                # The dtype is copied, because a caller can rename its fields in place.
                return ndarray(shape, deepcopy(dtype), bytearray(data), offset, None, order)
            latest = header, size, shape, dtype, offset, order
        return ndarray(shape, dtype, bytearray(data), offset, None, order)

    return loads


def header_of(data: bytes) -> bytes:
    if not data.startswith(MAGIC) or data[VERSION] not in VERSIONS:
        raise ValueError("it is not in the npy format")
    start, _ = VERSIONS[data[VERSION]]
    if (size := int.from_bytes(data[VERSION.stop : start], "little")) > MAX_HEADER_BYTES:
        raise ValueError(f"the npy header has {size} bytes, and the limit is {MAX_HEADER_BYTES}")
    if len(data) < start + size:
        raise ValueError("the npy header is incomplete")
    return data[: start + size]


@lru_cache(HEADERS)
def layout_of(header: bytes) -> Layout:
    start, encoding = VERSIONS[header[VERSION]]
    try:
        match literal_eval(header[start:].decode(encoding)):
            case {"descr": descr, "fortran_order": bool(fortran), "shape": tuple(shape)} if (
                is_plain(descr) and all(type(each) is int and each >= 0 for each in shape)
            ):
                return Layout(shape, descr_to_dtype(descr), "F" if fortran else "C")
    except (SyntaxError, TypeError, ValueError, OverflowError, MemoryError, RecursionError):
        pass
    raise ValueError("the npy header is invalid, or describes an array of objects")


def is_plain(descr: object) -> bool:
    """Return whether a dtype's description has only numbers, times, text and bytes."""
    if isinstance(descr, list):  # fields: a name, a type, and perhaps a shape
        return all(
            type(field) is tuple and len(field) > 1 and is_plain(field[1]) for field in descr
        )
    return isinstance(descr, str) and TYPE.fullmatch(descr) is not None

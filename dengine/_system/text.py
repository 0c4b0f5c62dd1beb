"""Reads a user's small text file: a configuration, a token, a certificate or a key."""

import json
import os
import re

from dengine._system.unpatched import open
from dengine.errors import ConfigError

File = str | os.PathLike[str]
MAX_BYTES = 4 << 20  # the bundle of all public CAs has about 200,000


def read_text(file: File, advice: str) -> str:
    """Return the file's text, or raise a ConfigError that ends with `advice`."""
    return decode(read_bytes(file, advice), "surrogateescape", file, advice)


def read_bytes(file: File, advice: str) -> bytes:
    try:
        with open(file, "rb") as source:
            data = source.read(MAX_BYTES + 1)
    except OSError as error:
        raise ConfigError(f"{file}: {error.strerror}; {advice}") from None
    if len(data) > MAX_BYTES:
        raise ConfigError(f"{file}: the file is larger than {MAX_BYTES >> 20} MiB; {advice}")
    return data


def decode(data: bytes, errors: str, file: File, advice: str) -> str:
    """Decode a file in the encoding that its start shows, with \\n for each line ending."""
    try:
        text = data.decode(json.detect_encoding(data), errors)
    except UnicodeDecodeError:  # half a character of UTF-16
        text = data.decode("utf-8", errors)
    text = re.sub(r"\r\n?", "\n", text)
    # One zero byte at the very end is left by programs in C.
    if bad := re.search(r"\0(?!\Z)|[\udc80-\udcff]", text):
        line = text.count("\n", 0, bad.start()) + 1
        raise ConfigError(f"{file}: line {line} is not UTF-8; save it as UTF-8, or {advice}")
    return text

"""Reads a user's small text file: a configuration, a token, a certificate or a key."""

import os
import re

from dengine.errors import ConfigError

MAX_CHARACTERS = 4 << 20  # the bundle of all public CAs has about 200,000


def read_text(file: str | os.PathLike[str], advice: str, *, is_pem: bool = False) -> str:
    """Return the file's UTF-8 text, or raise a ConfigError that ends with `advice`.

    The comments of a PEM file may have any 8-bit encoding, as OpenSSL skips them.
    """
    errors = "ignore" if is_pem else "surrogateescape"
    try:
        with open(file, encoding="utf-8-sig", errors=errors) as source:
            text = source.read(MAX_CHARACTERS + 1)
    except OSError as error:
        raise ConfigError(f"{file}: {error.strerror}; {advice}") from None
    # UTF-16 is full of zero bytes. One at the very end is left by programs in C.
    if bad := re.search(r"\0(?!\Z)|[\udc80-\udcff]", text):
        line = text.count("\n", 0, bad.start()) + 1
        raise ConfigError(
            f"{file}: line {line} is not UTF-8 (saved as UTF-16?); save it as UTF-8, or {advice}"
        )
    if len(text) > MAX_CHARACTERS:
        raise ConfigError(f"{file}: the file is larger than {MAX_CHARACTERS >> 20} MiB; {advice}")
    return text

"""Reads certificates and keys in PEM files, so that OpenSSL skips none of them in silence."""

import os
import re
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from dengine import _later as later
from dengine._system.text import File, decode, read_bytes
from dengine._system.unpatched import open
from dengine.errors import ConfigError

BEGIN = r"-----BEGIN [A-Z0-9 ]+-----"
DER = rb"(?s)\x30(?:[\x81-\x83]|.\x02\x01)"  # a long sequence, or a short one with a version


def read_pem(file: File, advice: str) -> bytes:
    """Return a PEM file as UTF-8. Raise ConfigError if OpenSSL would skip one of its blocks."""
    data = read_bytes(file, advice)
    if b"-----BEGIN " not in data and re.match(DER, data):
        raise ConfigError(
            f"{file}: the file is DER, not PEM; convert it with `openssl x509 -inform der`, "
            "or a key with `openssl pkey -inform der`"
        )
    # Comments may have any 8-bit encoding, and each of several joined files may have a mark.
    text = decode(data, "ignore", file, advice).replace("\ufeff", "")
    if text.count("-----BEGIN ") < data.replace(b"\0", b"").count(b"-----BEGIN "):
        raise ConfigError(f"{file}: the file mixes encodings; save all of its parts as UTF-8")
    for number, line in enumerate(text.split("\n"), 1):
        is_comment = line.lstrip().startswith("#")
        if re.search(BEGIN, line) and not (is_comment or re.fullmatch(BEGIN, line.rstrip())):
            raise ConfigError(
                f"{file}: line {number} has more than -----BEGIN …-----; put that "
                "at the start of a line of its own"
            )
    return text.encode()


@contextmanager
def pem_path(file: str, advice: str) -> Iterator[str]:
    """Yield a path from which OpenSSL reads all of a PEM file, or raise ConfigError.

    The ssl module loads keys only from files. So if OpenSSL would not understand this one, the path
    is that of a private copy in UTF-8.
    """
    with ExitStack() as stack:
        if os.path.isfile(file):  # a pipe can be read only once
            pem = read_pem(file, advice)
            if count_blocks(pem) > count_blocks(read_bytes(file, advice)):
                try:
                    folder = stack.enter_context(later.tempfile.TemporaryDirectory())
                    with open(os.path.join(folder, "pem"), "wb") as copy:
                        copy.write(pem)
                except OSError as error:
                    raise ConfigError(
                        f"{file}: cannot convert it in a temporary directory: {error.strerror}; "
                        "save it as UTF-8 without byte-order marks"
                    ) from None
                file = copy.name
        yield file


def count_blocks(pem: bytes) -> int:
    """Count the blocks that OpenSSL finds. It allows a mark at the start of the file."""
    return len(re.findall(rb"(?m)(?:^|\A\xef\xbb\xbf)-----BEGIN [^\r\n]*-----[ \t\r]*$", pem))

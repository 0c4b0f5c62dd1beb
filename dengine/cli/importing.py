"""`dengine import`: writes the keys in a file of JSON lines, in batches."""

from __future__ import annotations

import io
import json
import os
import re
import signal
from collections.abc import Iterator
from contextlib import nullcontext
from functools import partial
from typing import Annotated, Any

import click
import msgspec
from msgspec import UNSET, UnsetType

from dengine import errors
from dengine._system import stdio
from dengine.cli.arguments import ExistingPath
from dengine.cli.kv import client_options
from dengine.cli.output import print_error
from dengine.cli.progress import Bar
from dengine.client import Client
from dengine.client._commands.batch import LIMITS, MAX_CHANGES, MIB

Put = tuple[int, bytes, bytes, float | None]  # line number, key, value, ttl
PUT_BYTES = 100  # more than the JSON around a put with a TTL
BATCH_BYTES = MAX_CHANGES * PUT_BYTES  # within every default limit
SPARE_BYTES = 8192  # of a line, for the key and the syntax
UNCHANGED = re.compile(r"[:;,.] nothing was changed", re.IGNORECASE)  # true only of one batch


@click.command("import")
@click.argument("file", type=ExistingPath(dir_okay=False, allow_dash=True))
@client_options("Total timeout of each batch, including retries.")
def import_(file: str, endpoint: Any, timeout: float) -> None:
    """Write the keys in a FILE of JSON lines.

    If FILE is -, standard input is read. Each line has a key or key_base64, a value or
    value_base64, and optionally a ttl, as `dengine export` writes them. Existing keys are
    overwritten, so an import is safe to repeat.

    Keys are written in batches, in the order of the file. A bad line ends the import, and the lines
    before it stay written.
    """
    if file == "-" and "stdin" in stdio.closed:
        raise click.UsageError("-: standard input is closed; pass a file instead")
    with (
        nullcontext(stdio.blocking_input()) if file == "-" else open(file, "rb") as source,
        Client(endpoint, timeout) if isinstance(endpoint, str) else nullcontext(endpoint) as db,
    ):
        writer = Writer(db, timeout)
        try:
            writer.write_file(source)
        except OSError as error:
            raise errors.Error(f"{file}: {error.strerror}; {writer.summary()}") from None
        except errors.Error as error:
            error.args = (f"{UNCHANGED.sub('', str(error)).rstrip('.')}; {writer.summary()}",)
            raise
        except KeyboardInterrupt:
            print_error(f"interrupted; {writer.summary()}")
            click.get_current_context().exit(4 if writer.unconfirmed else 128 + signal.SIGINT)
    click.echo(writer.summary())


class Writer:
    """Writes to a client or a store, and counts the keys."""

    def __init__(self, db: Any, timeout: float) -> None:
        self.db, self.timeout = db, timeout
        self.written = 0
        self.unconfirmed = 0  # keys that were sent, and neither acknowledged nor rejected

    def summary(self) -> str:
        text = "1 key was written" if self.written == 1 else f"{self.written} keys were written"
        if self.unconfirmed:
            text += f", and possibly the next {self.unconfirmed}; it is safe to repeat the import"
        return text

    def write_file(self, source: Any) -> None:
        is_client = isinstance(self.db, Client)
        value_bytes = self.db._request(LIMITS, None).value_bytes if is_client else 16 * MIB
        size = os.fstat(source.fileno()).st_size if source.seekable() else None
        encoding, done = json.detect_encoding(source.peek(4)[:4]), 0
        # Invalid characters become surrogates, so that the error comes with their own line.
        invalid = "surrogateescape" if encoding.startswith("utf-8") else "surrogatepass"
        with Bar("import", size) as bar, io.TextIOWrapper(source, encoding, invalid) as text:
            for puts in batches(text, value_bytes):
                self.write(puts)
                position = source.tell() if size else done + sum(len(p[1] + p[2]) for p in puts)
                bar(position - done)
                done = position

    def write(self, puts: list[Put]) -> None:
        """Write a batch. If it is rejected, write its halves, to find the line at fault."""
        try:
            self.unconfirmed = len(puts)
            self.send(puts)
            self.written, self.unconfirmed = self.written + len(puts), 0
            return
        except errors.OutcomeUnknownError:
            raise
        except errors.Error as error:
            self.unconfirmed = 0
            if not isinstance(error, errors.RequestError) or isinstance(error, errors.NoSpaceError):
                raise
            if len(puts) == 1:
                raise errors.RequestError(f"line {puts[0][0]}: {error}") from None
        self.write(puts[: len(puts) // 2])
        self.write(puts[len(puts) // 2 :])

    def send(self, puts: list[Put]) -> None:
        if len(puts) == 1:  # unlike a batch, a put has room for any value within the limit
            [(_, key, value, ttl)] = puts
            self.db.put(key, value, ttl=ttl, timeout=self.timeout)
        elif any(put[3] for put in puts):  # a batch takes no TTLs, but is faster
            then = [
                {"put": {"key": key, "value": value, "ttl": ttl}} for _, key, value, ttl in puts
            ]
            self.db.txn((), then, timeout=self.timeout)
        else:
            with self.db.batch(timeout=self.timeout) as batch:
                for _, key, value, _ in puts:
                    batch[key] = value


def batches(text: io.TextIOWrapper, value_bytes: int) -> Iterator[list[Put]]:
    """Yield the file's keys. Raise RequestError for a bad line, after those before it."""
    longest = len("\\u0000") * (value_bytes + SPARE_BYTES)
    puts: list[Put] = []
    size = number = 0
    problem = ""
    try:
        for line in iter(partial(text.readline, longest), ""):
            if len(line) == longest:
                raise ValueError(f"the line is too long; a value has at most {value_bytes} bytes")
            if (line := line.lstrip("\ufeff")) and not line.isspace():  # files may be concatenated
                key, value, ttl = parse(line)
                more = (len(key) + len(value)) * 4 // 3 + PUT_BYTES
                if puts and size + more > BATCH_BYTES:
                    yield puts
                    puts, size = [], 0
                puts.append((number + 1, key, value, ttl))
                size += more
            number += 1
    except UnicodeError:
        problem = "the text is not valid Unicode; save the file as UTF-8, and bytes as base64"
    except ValueError as error:
        problem = f"{error!s:.200}"
    if puts:
        yield puts
    if problem:
        raise errors.RequestError(f"line {number + 1}: {problem}")


class Line(msgspec.Struct, forbid_unknown_fields=True, gc=False):
    key: str | UnsetType = UNSET
    key_base64: bytes | UnsetType = UNSET
    value: str | UnsetType = UNSET
    value_base64: bytes | UnsetType = UNSET
    ttl: Annotated[float, msgspec.Meta(ge=0.001)] | UnsetType | None = UNSET


decode = msgspec.json.Decoder(Line).decode


def parse(line: str) -> tuple[bytes, bytes, float | None]:
    """Return the line's key, value and TTL, or raise ValueError."""
    try:
        found = decode(line)
    except msgspec.DecodeError as error:
        if "truncated" in str(error):
            raise ValueError("the JSON is truncated; is the file incomplete?") from None
        raise ValueError(str(error)) from None
    key = found.key_base64 if found.key is UNSET else found.key.encode()
    value = found.value_base64 if found.value is UNSET else found.value.encode()
    if key is UNSET or value is UNSET:
        name = "key" if key is UNSET else "value"
        raise ValueError(f"the object has neither `{name}` nor `{name}_base64`")
    # msgspec takes the last of duplicate fields. Each further field has quotes around its name.
    ttl, quotes = (None, 8) if found.ttl is UNSET else (found.ttl, 10)
    if (
        line.count('"') != quotes
        and line.replace("\\\\", "").replace('\\"', "").count('"') != quotes
    ):
        raise ValueError("the object has more than one key, value or ttl")
    return key, value, ttl

"""`dengine import`: writes the keys in a file of JSON lines, in batches."""

from __future__ import annotations

import io
import json
import os
import signal
from collections.abc import Iterator
from contextlib import nullcontext
from functools import partial
from typing import TYPE_CHECKING, Annotated

import click
import msgspec
from msgspec import UNSET, UnsetType

from dengine import errors
from dengine._api.many import Progress
from dengine._model.outcomes import partial_failure, restated
from dengine._system import stdio
from dengine.cli.arguments import ExistingPath
from dengine.cli.attach import Access
from dengine.cli.kv import client_options
from dengine.cli.output import print_error
from dengine.cli.progress import Bar
from dengine.client import Client
from dengine.client._commands.batch import LIMITS, MAX_CHANGES, MAX_KEY_BYTES, MIB

if TYPE_CHECKING:
    from dengine.store._shared import SharedStore

PUT_BYTES = 100  # more than the JSON around a put with a TTL
BATCH_BYTES = MAX_CHANGES * PUT_BYTES  # within every default limit
SPARE_BYTES = 8192  # bytes of a line that are allowed for the key and the syntax
ONE_PER_LINE = 'write one JSON object on each line, such as {"key": "a", "value": "1"}'


class Put(msgspec.Struct, gc=False):
    line: int  # its number in the file, from 1
    key: bytes
    value: bytes
    ttl: float | None

    @property
    def size(self) -> int:
        return len(self.key) + len(self.value)


@click.command("import")
@click.argument("file", type=ExistingPath(dir_okay=False, allow_dash=True))
@client_options("Total timeout of each batch, including retries.", Access.IMPORT)
def import_(file: str, endpoint: str | SharedStore, timeout: float) -> None:
    """Write the keys in a FILE of JSON lines.

    If FILE is -, standard input is read. Each line has a key or key_base64, a value or
    value_base64, and optionally a ttl, as `dengine export` writes them. Existing keys are
    overwritten, so an import is safe to repeat.

    Keys are written in batches, in the order of the file. A bad line ends the import, and the lines
    before it stay written. If there were any, the exit status is 6.

    --dir creates a store if the directory is empty, or only the last part of its path is missing.
    """
    if file == "-" and "stdin" in stdio.closed:
        raise click.UsageError("-: standard input is closed; pass a file instead")
    with (
        nullcontext(stdio.blocking_input()) if file == "-" else open(file, "rb") as source,
        Client(endpoint, timeout) if isinstance(endpoint, str) else nullcontext(endpoint) as db,
    ):
        assert isinstance(source, io.BufferedReader)
        writer = Writer(db, timeout)
        try:
            writer.write_file(source)
        except OSError as error:
            raise writer.failure(errors.RequestError(f"{file}: {error.strerror}")) from None
        except errors.Error as error:
            raise writer.failure(error) from None
        except KeyboardInterrupt:
            print_error(f"interrupted; {writer.summary()}")
            click.get_current_context().exit(4 if writer.unconfirmed else 128 + signal.SIGINT)
    click.echo(writer.summary())


class Writer:
    """Writes to a client or a store, and counts the keys."""

    def __init__(self, db: Client | SharedStore, timeout: float) -> None:
        self.db = db
        self.timeout = timeout
        self.written = Progress("written")
        self.unconfirmed = 0  # keys that were sent, and neither acknowledged nor rejected

    def summary(self) -> str:
        text = str(self.written)
        if self.unconfirmed:
            text += f", and possibly the next {self.unconfirmed}; it is safe to repeat the import"
        return text

    def failure(self, cause: errors.Error) -> errors.Error:
        """Return the error of the whole import."""
        if self.written.count:
            return partial_failure(cause, self.written.count, self.summary())
        return type(cause)(restated(cause, self.summary()))

    def max_value_bytes(self) -> int:
        if isinstance(self.db, Client):
            return self.db._request(LIMITS, None).value_bytes
        return 16 * MIB

    def write_file(self, source: io.BufferedReader) -> None:
        value_bytes = self.max_value_bytes()
        size = os.fstat(source.fileno()).st_size if source.seekable() else None
        encoding = json.detect_encoding(source.peek(4)[:4])
        done = 0  # bytes
        # Invalid characters become surrogates, so that the error comes with their own line.
        invalid = "surrogateescape" if encoding.startswith("utf-8") else "surrogatepass"
        with Bar("import", size) as bar, io.TextIOWrapper(source, encoding, invalid) as text:
            for puts in batches(text, value_bytes):
                self.write(puts)
                position = source.tell() if size else done + sum(put.size for put in puts)
                bar(position - done)
                done = position

    def write(self, puts: list[Put]) -> None:
        """Write a batch. If it is rejected, write its halves, to find the line at fault."""
        try:
            self.unconfirmed = len(puts)
            if len(puts) == 1:
                self.send_one(puts[0])
            else:
                self.send(puts)
            self.written.count += len(puts)
            self.unconfirmed = 0
            return
        except errors.OutcomeUnknownError:
            raise
        except errors.Error as error:
            self.unconfirmed = 0
            if not isinstance(error, errors.RequestError) or isinstance(error, errors.NoSpaceError):
                raise
            if len(puts) == 1:
                raise errors.RequestError(f"line {puts[0].line}: {error}") from None
        self.write(puts[: len(puts) // 2])
        self.write(puts[len(puts) // 2 :])

    def send_one(self, put: Put) -> None:
        """Try both ways: proxies pass any key in a batch, but only a put has room for any value."""
        try:
            self.send([put])
        except errors.RequestError as batch_error:
            try:
                self.db.put(put.key, put.value, ttl=put.ttl, timeout=self.timeout)
            except errors.RequestError as error:
                # A plain RequestError may only be a proxy's refusal of the URL.
                if type(error) is errors.RequestError and type(batch_error) is not type(error):
                    raise batch_error from None
                raise

    def send(self, puts: list[Put]) -> None:
        # A batch is faster than a transaction, but takes no TTLs.
        if any(put.ttl for put in puts):
            then = [{"put": {"key": put.key, "value": put.value, "ttl": put.ttl}} for put in puts]
            self.db.txn((), then, timeout=self.timeout)
        else:
            with self.db.batch(timeout=self.timeout) as batch:
                for put in puts:
                    batch[put.key] = put.value


def batches(text: io.TextIOWrapper, value_bytes: int) -> Iterator[list[Put]]:
    """Yield the file's keys. Raise RequestError for a bad line, after those before it."""
    longest = len("\\u0000") * (value_bytes + SPARE_BYTES)
    puts: list[Put] = []
    size = number = 0
    problem = ""
    try:
        for line in iter(partial(text.readline, longest), ""):
            if len(line) == longest:
                raise ValueError(
                    f"the line is too long; write one object on each line, with a value of at most "
                    f"{value_bytes} bytes"
                )
            # Any line may begin with a byte order mark, because files may be concatenated.
            if (line := line.lstrip("\ufeff")) and not line.isspace():
                key, value, ttl = parse(line)
                more = (len(key) + len(value)) * 4 // 3 + PUT_BYTES
                if puts and size + more > BATCH_BYTES:
                    yield puts
                    puts = []
                    size = 0
                puts.append(Put(number + 1, key, value, ttl))
                size += more
            number += 1
    except UnicodeError:
        problem = "the text is not valid Unicode; save the file as UTF-8, and bytes as base64"
    except ValueError as error:
        problem = str(error)
    if puts:
        yield puts
    if problem:
        unpack = "" if number else "; if the file is compressed, unpack it first"
        raise errors.RequestError(f"line {number + 1}: {problem}{unpack}")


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
        raise ValueError(f"{error!s:.200}; {ONE_PER_LINE}") from None
    key = found.key_base64 if found.key is UNSET else found.key.encode()
    value = found.value_base64 if found.value is UNSET else found.value.encode()
    if key is UNSET or value is UNSET:
        name = "key" if key is UNSET else "value"
        raise ValueError(f"the object has neither `{name}` nor `{name}_base64`; add one of them")
    if not key:
        raise ValueError("the key is empty; fill it in, or remove the line")
    if len(key) > MAX_KEY_BYTES:
        raise ValueError(f"the key has {len(key)} bytes; shorten it to at most {MAX_KEY_BYTES}")
    # msgspec silently takes the last of duplicate fields. They are found by counting quotes,
    # because each further field has quotes around its name.
    quotes = 8 if found.ttl is UNSET else 10
    if (
        line.count('"') != quotes
        and line.replace("\\\\", "").replace('\\"', "").count('"') != quotes
    ):
        raise ValueError("the object has more than one key, value or ttl; keep one of each")
    return key, value, None if found.ttl is UNSET else found.ttl

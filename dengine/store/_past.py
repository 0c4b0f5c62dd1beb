"""Opens the past of a data directory, which may be closed or shared."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any

import dengine
from dengine._model.default_config import as_section, default_table
from dengine._model.interrupts import pass_interrupt
from dengine._model.names import SOCKET_FILE
from dengine._node.datadir import read_meta
from dengine._node.holder_mark import watch_mark
from dengine._node.past import files
from dengine._node.past.files import Contents, Source
from dengine._system.addresses import with_shown_addresses
from dengine._system.directories import printable
from dengine._system.dirlock import LockTimeout, shared_lock
from dengine._system.files import Files
from dengine._system.paths import store_path
from dengine._system.unpatched import sleep
from dengine.errors import ConfigError, LockedError, StorageError

DESCRIBE_S = 60.0


@contextmanager
def source_of(path: str, lock_timeout: float = 0) -> Iterator[Source]:
    """Keep writers out of a closed store, or attach to the node of a shared one."""
    with ExitStack() as stack:
        try:
            directory = stack.enter_context(Files(os.path.abspath(path)))
            os.close(directory.open("meta", os.O_RDONLY | os.O_NONBLOCK))
            describe = describer(directory, stack, LockTimeout(lock_timeout))
        except OSError as error:
            pass_interrupt(error)
            raise StorageError(
                f"cannot read the store {with_shown_addresses(printable(path))}: {error.strerror}; "
                "reading the past needs an existing store whose files this user may read"
            ) from None
        yield Source(printable(path), describe, partial(files.read, directory))


def describer(directory: Files, stack: ExitStack, wait: LockTimeout) -> Callable[[], Contents]:
    while True:
        try:
            stack.enter_context(shared_lock(directory))
            watch_mark(directory)
            return partial(of_closed, directory)
        except LockedError as error:
            if not directory.stat(SOCKET_FILE):
                sleep(wait.next_delay(error))
                continue
        config: Any = as_section(default_table(store_path(directory.path), "DiskFirst"))
        attachment = dengine._shared.attachment.attachment_for(config, True, (), lock_timeout=0)
        store = dengine.store._shared.SharedStore(attachment)
        return partial(of_shared, stack.enter_context(store))


def of_closed(directory: Files) -> Contents:
    if not (meta := read_meta(directory)):
        raise StorageError(f"{printable(directory.path)}/meta is damaged; run `dengine check`")
    return files.of_closed(directory, meta)


def of_shared(store: dengine.store._shared.SharedStore) -> Contents:
    require_release(store)
    contents: Contents = store._call("past", timeout=DESCRIBE_S)
    return contents


def require_release(store: dengine.store._shared.SharedStore) -> None:
    if "reach" not in store._call("overview"):
        raise ConfigError(
            "this needs release 0.11, but the store's node runs 0.10; close the store in all "
            "processes, or upgrade them"
        )

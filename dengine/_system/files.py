"""Reaches the files of a directory through its descriptor, so that its path may change."""

from __future__ import annotations

import errno
import os
import re
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from dengine._system.backend import PORTABLE, fsync
from dengine._system.stdio import above_stdio
from dengine._system.unix import address_of
from dengine._system.unpatched import open

DIRECTORY_MODE = 0o700
FILE_MODE = 0o600
DIRECTORY = os.O_RDONLY | os.O_DIRECTORY
UNSUPPORTED = (errno.ENOLCK, errno.EOPNOTSUPP, errno.ENOTSUP, errno.ENOSYS)
HEAD_BYTES = 2 << 20  # read to recognize a file; more than a node.log has


class Files:
    """An open directory. Names are relative to it, and methods raise OSError with the full path.

    `path` is only for messages: by now it may lead to another directory.
    """

    def __init__(self, path: str) -> None:
        self.path = path
        self._resolved = os.path.realpath(path)
        self.fd = above_stdio(os.open(path, DIRECTORY))

    def __enter__(self) -> Files:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Safe to call more than once."""
        fd, self.fd = self.fd, -1
        if fd >= 0:
            os.close(fd)

    def open(self, name: str, flags: int) -> int:
        """Return a descriptor. Also an `opener` for `open`. Only directories may be symlinks."""
        flags |= 0 if flags & os.O_DIRECTORY else os.O_NOFOLLOW
        with self._naming(name):
            return above_stdio(os.open(name, flags, FILE_MODE, dir_fd=self.fd))

    @contextmanager
    def opened(self, name: str, flags: int = DIRECTORY) -> Iterator[int]:
        fd = self.open(name, flags)
        try:
            yield fd
        finally:
            os.close(fd)

    def stat(self, name: str) -> os.stat_result | None:
        """Return None if there is no such file. Symbolic links are not followed."""
        with suppress(FileNotFoundError, NotADirectoryError), self._naming(name):
            return os.lstat(name, dir_fd=self.fd)
        return None

    def names(self, directory: str = ".") -> list[str]:
        with self.opened(directory) as fd:
            return sorted(os.listdir(fd))

    def make_directory(self, name: str) -> None:
        """Create a subdirectory unless it exists. It is durable after `sync`."""
        if not self.stat(name):
            with suppress(FileExistsError), self._naming(name):
                os.mkdir(name, DIRECTORY_MODE, dir_fd=self.fd)
        os.close(self.open(name, DIRECTORY))

    def remove(self, name: str) -> None:
        """Remove a file if it exists."""
        with suppress(FileNotFoundError), self._naming(name):
            os.unlink(name, dir_fd=self.fd)

    def rename(self, old: str, new: str) -> None:
        with self._naming(old):
            os.rename(old, new, src_dir_fd=self.fd, dst_dir_fd=self.fd)

    def sync(self) -> None:
        """Sync the directory's entries to disk."""
        try:
            fsync(self.fd)
        except OSError as error:
            if error.errno not in (errno.EINVAL, *UNSUPPORTED):
                raise
            raise OSError(
                error.errno,
                "its file system cannot sync a directory, so new files "
                "could be lost in a power cut",
                self.path,
            ) from None

    def is_foreign(self, name: str, own: bytes) -> bool:
        """Return whether `name` belongs to another program, and must not be changed or removed.

        Our own file starts with the regular expression `own`, or has only zeros after a crash.
        """
        if (found := self.stat(name)) is None or not stat.S_ISREG(found.st_mode):
            return found is not None
        try:
            with open(name, "rb", opener=self.open) as file:
                head = file.read(min(found.st_size, HEAD_BYTES))
        except FileNotFoundError:
            return False
        except PermissionError:  # a node that ran as root may have left it
            return (found.st_uid, stat.S_IMODE(found.st_mode)) != (0, FILE_MODE)
        return any(head) and not re.match(own, head)

    def foreign_error(self, name: str) -> OSError:
        return OSError(
            errno.EEXIST,
            "a file that dengine did not create is in the way",
            os.path.join(self.path, name),
        )

    def current_path(self) -> str:
        """Return a path that leads to the directory now. Only Linux finds one that was moved."""
        return self._first_match(self.path, self._resolved, *map(os.path.realpath, self._in_proc()))

    @contextmanager
    def address(self, name: str) -> Iterator[str]:
        """Yield the address of a Unix socket, since `bind` and `connect` take no descriptor."""
        directory = self._first_match(*self._in_proc(), self._resolved)
        with address_of(os.path.join(directory, name)) as address:
            yield address

    def _in_proc(self) -> list[str]:
        return [] if PORTABLE else [f"/proc/self/fd/{self.fd}"]

    def _first_match(self, *paths: str) -> str:
        for path in paths:
            with suppress(OSError):
                if os.path.samestat(os.stat(path), os.fstat(self.fd)):
                    return path
        raise OSError(errno.ENOENT, "it was moved or removed while it was open", self.path)

    @contextmanager
    def _naming(self, name: str) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            error.filename = os.path.join(self.path, name)
            raise

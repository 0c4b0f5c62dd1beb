"""Names the resource limits that may have caused an error in the helper of a shared store.

The helper inherits them from whichever process started it, so its other users cannot know them.
"""

from __future__ import annotations

import resource

from dengine.errors import NoSpaceError, StorageError

DISK = NoSpaceError, StorageError
ANY = 1 << 62
LIMITS = (  # the resource, its description, the errors that it causes, and the most worth naming
    (resource.RLIMIT_AS, "bytes of memory (ulimit -v)", MemoryError, ANY),
    (resource.RLIMIT_DATA, "bytes of data (ulimit -d)", MemoryError, ANY),
    (resource.RLIMIT_FSIZE, "bytes per file (ulimit -f)", DISK, ANY),
    (resource.RLIMIT_NOFILE, "open files (ulimit -n)", DISK, 1000),
    (resource.RLIMIT_NPROC, "threads (ulimit -u)", StorageError, 1000),
)


def inherited_limits(error: BaseException | None = None) -> str:
    """Return the text to append to the message of `error`, or of an unknown failure. May be ""."""
    found = [
        f"{limit} {what}"
        for kind, what, errors, most in LIMITS
        if (error is None or isinstance(error, errors))
        and 0 <= (limit := resource.getrlimit(kind)[0]) <= most
    ]
    if not found:
        return ""
    return (
        f" (the store's helper process inherited a limit of {' and '.join(found)} from the "
        "process that started it)"
    )

"""Starts threads in a process that may have reached a memory limit (`ulimit -v` or `-d`)."""

import mmap
import sys
import threading

FIRST_FRAMES_BYTES = 2 << 20  # more than Python allocates before a thread reports its start


def start_thread(thread: threading.Thread) -> None:
    """Start the thread, or raise RuntimeError."""
    if sys.is_finalizing():  # Python 3.11 would wait for the thread for ever
        raise RuntimeError("the interpreter is exiting")
    require_thread_memory()
    thread.start()


def start_unless_exiting(thread: threading.Thread) -> bool:
    """Like `start_thread`, but return False if it fails because Python is exiting."""
    try:
        start_thread(thread)
    except RuntimeError:
        if not is_exiting():
            raise
        return False
    return True


def is_exiting() -> bool:
    """Python starts no threads for destructors at exit, and 3.12 none for `atexit` handlers."""
    return sys.is_finalizing() or not threading.main_thread().is_alive()


def require_thread_memory() -> None:
    """Raise RuntimeError unless it is safe to start a thread.

    A new thread can reuse the stack of an earlier one, and then find no memory for its first frame.
    `Thread.start` would wait for it for ever.
    """
    if sys.platform != "linux":
        return
    try:
        # ACCESS_COPY makes the mapping private. A shared one does not count against `ulimit -d`.
        mmap.mmap(-1, FIRST_FRAMES_BYTES, access=mmap.ACCESS_COPY).close()
    except (OSError, MemoryError) as error:
        if isinstance(error, OSError) and error.errno is None:
            raise  # from a signal handler, such as the TimeoutError of a time limit
        raise RuntimeError("can't start new thread: out of memory") from None

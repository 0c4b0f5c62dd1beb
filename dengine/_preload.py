"""`preload`: imports now what would otherwise be imported on first use."""

from contextlib import suppress

from dengine import _later as later
from dengine._model.without_core import has_core

# Only the `dengine` command uses these, or a program imports them by name. The core is one library,
# whose modules need no further file.
LEFT_OUT = ("__main__", "_core", "cli", "contrib")
STANDARD = ("concurrent.futures.thread", "encodings.idna", "encodings.utf_8_sig")


def preload() -> None:
    """Import all of dengine now, instead of each feature on its first use.

    Call it in a process that will drop its privileges, or whose installation will be replaced or
    deleted while it runs. It takes a few tenths of a second. Only starting the helper of a shared
    store still needs the installation.
    """
    later.load_package("dengine", LEFT_OUT)
    later.load_features()
    for name in STANDARD:
        with suppress(RuntimeError):  # there are no thread pools once the main thread has ended
            later.load(name)
    if has_core():
        later.load("dengine._server.http.page").read_all()

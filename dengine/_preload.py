"""`preload`: imports now what would otherwise be imported on first use."""

import pkgutil
from contextlib import suppress

from dengine import _later as later
from dengine._model.without_core import has_core

# Only the `dengine` command uses these, or a program imports them by name.
LEFT_OUT = ("__main__", "cli", "contrib")
STANDARD = ("concurrent.futures.thread", "encodings.idna", "encodings.utf_8_sig", "tempfile")


def preload() -> None:
    """Import all of dengine now, instead of each feature on its first use.

    Call it in a process that will drop its privileges, or whose installation will be replaced or
    deleted while it runs. It takes a few tenths of a second. Only starting the helper of a shared
    store still needs the installation.
    """
    import_all("dengine")
    for name in STANDARD:
        later.load(name)
    if has_core():
        later.load("dengine._server.http.page").read_all()


def import_all(package: str) -> None:
    for _, name, is_package in pkgutil.iter_modules(later.load(package).__path__):
        if name not in (*LEFT_OUT, "_core"):
            with suppress(ModuleNotFoundError):  # it needs an optional package, or the core
                (import_all if is_package else later.load)(f"{package}.{name}")

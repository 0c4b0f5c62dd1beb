"""Types, argument checks and outcomes shared by the embedded store, servers and clients."""

from typing import TYPE_CHECKING

from dengine import _later as later

if TYPE_CHECKING:
    from dengine._model import points  # noqa: F401

later.import_on_use(globals())

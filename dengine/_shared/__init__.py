"""The attached process's side of a shared store: finding or starting the node, and calling it."""

from typing import TYPE_CHECKING

from dengine import _later as later

if TYPE_CHECKING:
    from dengine._shared import attachment, launch, machine_code, messages, pins, readers, streams  # noqa: F401

later.import_on_use(globals())

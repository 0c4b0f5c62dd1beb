"""Typed views: Python values on top of any store or client."""

from typing import TYPE_CHECKING

from dengine import _later as later

if TYPE_CHECKING:
    from dengine._api.typed import _async, _sync  # noqa: F401

later.import_on_use(globals())

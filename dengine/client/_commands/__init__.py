"""Builds the HTTP request of each client call and decodes its response."""

from typing import TYPE_CHECKING

from dengine import _later as later

if TYPE_CHECKING:
    from dengine.client._commands import messages, older_nodes  # noqa: F401

later.import_on_use(globals())

"""The Python handlers of the application port and the health port."""

from typing import TYPE_CHECKING

from dengine import _later as later

if TYPE_CHECKING:
    from dengine._server.http import tracing  # noqa: F401

later.import_on_use(globals())

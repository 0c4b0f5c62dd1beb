"""In-process ranges, read views and watches, shared by Store and Engine."""

from typing import TYPE_CHECKING

from dengine import _later as later

if TYPE_CHECKING:
    from dengine._embedded import read_view  # noqa: F401

later.import_on_use(globals())

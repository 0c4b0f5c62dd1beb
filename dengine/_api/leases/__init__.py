"""Self-renewing leases: their rules, their requests, and a renewer for threads and for tasks.

A holder does not wait to hear that its lease has ended, since it may be cut off. It keeps its own,
earlier deadline.
"""

from typing import TYPE_CHECKING

from dengine import _later as later

if TYPE_CHECKING:
    from dengine._api.leases import tasks, threads  # noqa: F401

later.import_on_use(globals())

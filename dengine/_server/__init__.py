"""The network APIs of a node: HTTP, health checks and the etcd gateway."""

from typing import TYPE_CHECKING

from dengine import _later as later

if TYPE_CHECKING:
    from dengine._server import etcd, health_port, http, past, service  # noqa: F401

later.import_on_use(globals())

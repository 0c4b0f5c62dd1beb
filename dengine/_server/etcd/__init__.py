"""An implementation of etcd's v3 API, for existing etcd clients.

`operations` translates requests to the node's own operations, and results to etcd's responses.
`gateway` serves them as JSON and `grpc` as gRPC, on the same `port`. Revisions are reported one
higher than the node's, because an empty etcd store is at revision 1.
"""

from typing import TYPE_CHECKING

from dengine import _later as later

if TYPE_CHECKING:
    from dengine._server.etcd import grpc, port  # noqa: F401

later.import_on_use(globals())

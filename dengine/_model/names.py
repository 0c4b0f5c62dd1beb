"""File names, routes and media types that both clients and servers use."""

ADMIN_TOKEN_FILE = "admin.token"  # the operator's access token, in the node's data directory
SOCKET_FILE = "socket"  # in the data directory of a shared store or of `dengine serve`
START_FILE = "start"  # locked while a process starts the node of a shared store
LOG_FILE = "node.log"  # of that node
CLOCK_FILE = "clock"  # for the setting cluster.count_downtime
MSGPACK = "application/msgpack"

# Path prefix -> route template. The paths in FIXED_ROUTES are their own templates.
ROUTES = {
    "/kv/": "/kv/{key}",
    "/item/": "/item/{key}",
    "/leases/": "/leases/{id}",
    "/machines/": "/machines/{machine}/{name}",
}
FIXED_ROUTES = frozenset({"/kv", "/txn", "/watch", "/leases", "/leases/renew", "/machines",
                          "/limits", "/waiter", "/openapi.json"})


def route_of(path: str) -> str:
    """Return the route template of a path, or "" if it is unknown. The query string is ignored.

    Templates leave out keys and ids, which have too many values to group traces by.
    """
    path = path.partition("?")[0]
    if path in FIXED_ROUTES:
        return path
    return ROUTES.get(path[:path.find("/", 1) + 1], "")

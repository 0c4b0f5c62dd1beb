"""Names of files and routes that both clients and servers use."""

OWN_FILE = "admin.token"  # of the operator of a node, in the directory of its data

# What stands for all paths below; any other path stands for itself.
ROUTES = {
    "/kv/": "/kv/{key}",
    "/item/": "/item/{key}",
    "/leases/": "/leases/{id}",
    "/machines/": "/machines/{machine}/{name}",
}
WHOLE = frozenset({"/kv", "/txn", "/watch", "/leases", "/leases/renew", "/machines",
                   "/limits", "/waiter", "/openapi.json"})


def route_of(path: str) -> str:
    """Without keys and numbers, of which there are too many to group by; "": there is no such
    path. What follows a question mark does not matter."""
    path = path.partition("?")[0]
    if path in WHOLE:
        return path
    return ROUTES.get(path[:path.find("/", 1) + 1], "")

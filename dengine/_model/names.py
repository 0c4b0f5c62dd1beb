"""Names of files, keys, media types and environment variables that several packages use."""

ADMIN_TOKEN_FILE = "admin.token"  # the operator's access token, in the node's data directory
SOCKET_FILE = "socket"  # in the data directory of a shared store or of `dengine serve`
START_FILE = "start"  # locked while a process starts the node of a shared store
SERVED_FILE = "dengine-serve"  # keeps `connect` from starting such a node
HELPER_FILE = "dengine-helper"  # where the last helper found its state machines
HOLDER_FILE = "lock.holder"  # renewed by the process that has the directory open, on FUSE and 9p
LOG_FILE = "node.log"  # of the node of a shared store
CLOCK_FILE = "clock"  # for the setting cluster.count_downtime
DELETIONS_FILE = "deletions"  # lets etcd watches resume after a restart
# Separates a lock's name from the lease id in a key. Names must not contain it, so the prefix of
# lock "a" covers neither the keys of lock "a/b" nor ordinary keys.
WAITERS = b"/lock@"
ONCE = "/once"  # ends the name of the lock that `once` takes
MSGPACK = "application/msgpack"
# The environment variables with a client's credentials.
TOKEN = "DENGINE_ACCESS_TOKEN"
TOKEN_FILE = "DENGINE_TOKEN_FILE"
CA = "DENGINE_CA"
CERTIFICATE = "DENGINE_CERTIFICATE"
KEY = "DENGINE_KEY"


def is_lock(key: bytes) -> bool:
    """Return whether a key is named like that of a lock's holder or waiter. See store/scan.pyx."""
    return key[-22:-16] == WAITERS and not key[-16:].strip(b"0123456789abcdef")


def masked(key: str) -> str:
    """Return a key without its last part, which may be a secret such as the ID of a session.

    The arguments in the key of a memoized call follow a parenthesis, and may contain slashes. The
    keys of a lock add parts of their own to its name.
    """
    name = key.partition("(")[0].partition(WAITERS.decode())[0].removesuffix(ONCE)
    shown = key[: name.rfind("/") + 1]
    return key if shown == key else f"{shown}…"


def masked_lock(name: bytes) -> str:
    """Return a lock's name as `masked` does. A name of one part is a constant, such as "leader"."""
    text = name.decode("utf-8", "backslashreplace")
    return masked(text) if "/" in text.removesuffix(ONCE) else text

"""Access to the store behind the backends."""

from dengine.contrib._backend import connection_to


def store_at(url):
    """Return the store or client that this process's backends use for a URL."""
    return connection_to(url).store()

from dengine._core.base.interfaces import Event

def event_text(event: Event, previous: bool) -> bytes:
    """A server-sent event: `id` is its revision, `data` the list of its changes. `previous`: with
    the values before."""

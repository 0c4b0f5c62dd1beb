from dengine._core.base.interfaces import Event

def event_text(event: Event, previous: bool) -> bytes:
    """Encode a server-sent event: `id` is the revision and `data` the list of changes. With
    `previous`, include the previous values."""

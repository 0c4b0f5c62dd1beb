from dengine._model.types import Event

def event_text(event: Event, previous: bool) -> bytes:
    """Encode a server-sent event: `id` is the revision and `data` the list of changes. With
    `previous`, include the previous values."""

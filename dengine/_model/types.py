"""Value types shared by the embedded store and the clients. Imports nothing from the core."""

from collections.abc import Awaitable, Callable
from typing import Any, Literal, NamedTuple, Never, Protocol, TypeVar

Bytes = bytes | bytearray | memoryview | str  # a key or a value; str is encoded as UTF-8
Consistency = Literal["linearizable", "lease", "eventual"]
Encode = Callable[[Any], bytes]
Decode = Callable[[bytes], Any]
RoundTrip = Callable[[Any], tuple[bytes, Any]]  # gives a value's bytes, and what they decode to
PAGE_ITEMS = 1000  # default number of items in a page
MAX_PAGE_ITEMS = 10_000
PAGE_BYTES = 1 << 20  # a page ends with the item that brings its keys and values to this size

C = TypeVar("C", bound=type)
T_co = TypeVar("T_co", covariant=True)


def public(cls: C) -> C:
    """Make an exported class appear as `dengine.Name` in reprs, tracebacks and pickles.

    `get_type_hints` then looks up the annotations of the class in `dengine`, and `memoize` hashes
    them, with those of its bases. So declare private fields under `if TYPE_CHECKING`.
    """
    cls.__module__ = "dengine"
    return cls


class Sealed:
    """The base of stores, engines, clients and typed views, which only dengine may subclass.

    Their methods need not call each other, so an override would miss some reads and writes.
    """

    __slots__ = ()

    def __init_subclass__(cls) -> None:
        if cls.__module__.partition(".")[0] != "dengine":
            base = next(each for each in cls.__bases__ if issubclass(each, Sealed))
            raise TypeError(
                f"{cls.__name__} cannot subclass dengine.{base.__name__}; wrap it instead: keep "
                "an instance in an attribute, and call its methods"
            )
        super().__init_subclass__()


@public
class Entry(NamedTuple):
    """A key's value, the revision of its last change, and the store's revision at the read."""

    value: bytes
    mod_revision: int
    revision: int


@public
class Change(NamedTuple):
    """A change to one key at one revision.

    `value` is None if the key was deleted. `previous` is the value before the change, or None if
    there was none or the watch did not request it.
    """

    key: bytes
    value: bytes | None
    revision: int
    previous: bytes | None = None


@public
class Event(NamedTuple):
    """The changes to watched keys at one revision, one per key."""

    revision: int
    changes: tuple[Change, ...]


@public
class Page(NamedTuple):
    """One page of a range, as returned by `scan`.

    `items` are (key, value) pairs, all read at the store revision `revision`. Pass `next` as the
    `start` of the next page, or as its `end` when scanning in reverse. It is None on the last page.
    """

    items: list[tuple[bytes, bytes]]
    revision: int
    next: bytes | None


@public
class Item(NamedTuple):
    """A key's value and metadata, as returned by `item`.

    `create_revision` and `mod_revision` are the revisions that created and last modified the key.
    `version` counts the writes since its creation. `lease` is the id of its lease and `remaining`
    the seconds until it expires; both are None for a key that does not expire.
    """

    value: bytes
    create_revision: int
    mod_revision: int
    version: int
    lease: int | None
    remaining: float | None


class Write(Protocol[T_co]):
    """A write in a backend's own form: a command of the core, or an HTTP request.

    Only the backend that built it can commit it.
    """

    @property
    def result(self) -> Callable[[Never], T_co]:
        """Converts the response, whose type only that backend knows, to the write's result."""


RawItem = tuple[bytes, int, int, int, int | None, int | None]


def item_of(raw: RawItem | None) -> Item | None:
    """Convert the core's tuple, whose remaining time is in milliseconds, to an Item."""
    if raw is None:
        return None
    value, create_revision, mod_revision, version, lease, remaining_ms = raw
    remaining = None if remaining_ms is None else remaining_ms / 1000
    return Item(value, create_revision, mod_revision, version, lease, remaining)


async def awaited_item(raw: Awaitable[RawItem | None]) -> Item | None:
    return item_of(await raw)

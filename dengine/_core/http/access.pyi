import asyncio
from collections.abc import Callable, Coroutine, Set
from enum import IntFlag
from typing import Any

from dengine._core.node.driver import Driver

class Right(IntFlag):
    """What somebody may do."""

    READ = ...
    WRITE = ...
    WATCH = ...
    ADMIN = ...
    BACKUP = ...

class Holder:
    """Somebody who asks, as the cluster knows him: by the name of his token, "" where it does not.
    `prefixes`: of the keys that his rights are for. With the right ADMIN he may do everything."""

    name: str
    rights: int
    prefixes: tuple[bytes, ...]

    def __init__(self, name: str, rights: int, prefixes: tuple[bytes, ...]) -> None: ...
    def may(self, right: int, key: bytes) -> bool:
        """Has he this right, or one of these, for the key?"""

    def may_all(self, right: int, low: bytes, high: bytes | None) -> bool:
        """The same for all keys from `low` on and below `high`."""

    def may_lease(self, right: int, id: int) -> bool:
        """The same for every key on the lease, as this node has applied the log."""

    def lacks(self, right: int, what: str) -> str:
        """Returns the words of every 403. `what` may quote only what the request itself named."""

def quoted(key: bytes) -> str:
    """Returns the key as a message shows it."""

EVERYBODY: Holder
"""Whoever reaches a port without access control."""

def behind(prefix: bytes) -> bytes | None:
    """The first key behind all those that begin so; None: there is none."""

class Guard:
    """What a port with access control asks. `find` gives who somebody is by the records of all
    tokens, the header Authorization and the names in his certificate; `names_of` has these, by the
    transport. `refuse` answers a request for a key of somebody who is not known."""

    def __init__(
        self,
        driver: Driver,
        find: Callable[[dict[bytes, bytes], bytes | None, tuple[str, ...]], Holder],
        names_of: Callable[[asyncio.BaseTransport], tuple[str, ...]],
        refuse: Callable[[Any], Coroutine[None, None, None]],
    ) -> None: ...
    @property
    def sure(self) -> bool:
        """Has this node heard of all changes of tokens, up to some moment since it has its leader?
        """
    @property
    def doubts(self) -> int:
        """How often that ended."""
    def doubt(self) -> None:
        """Another node leads, or none does."""
    def confirm(self, doubts: int) -> None:
        """A linearizable read succeeded, which began when `doubts` was this."""
    def ask(self, authorization: bytes | None, certificate: tuple[str, ...]) -> Holder:
        """Who says this, and shows a certificate with these names."""

def refused(host: bytes | None, origin: bytes | None, site: bytes | None,
            names: Set[str]) -> bool:
    """Must a web page not ask this? `host`, `origin` and `site` are the headers Host, Origin and
    Sec-Fetch-Site, `names`: of this node's machines."""

"""A state that is saved automatically, with a value of each type that the release could save."""

import re
from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import dataclass, field
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from ipaddress import IPv4Address
from pathlib import PurePosixPath
from uuid import UUID

import msgspec
from pydantic import HttpUrl
from values import Attrs, Color, Data, Model, Named

import dengine


class Struct(msgspec.Struct):
    value: object


@dataclass
class Account:
    parent: "Account | None" = None
    children: list["Account"] = field(default_factory=list)


def samples(release):
    found = [None, True, 2**70, float("nan"), "é", b"\xff", bytearray(b"1"), (1, [2]), {(1, 2): 3}]
    found += [{1, 2}, frozenset({1}), deque([1], 3), OrderedDict(b=1, a=2), Counter("aab")]
    found += [defaultdict(list, a=[1]), Decimal("9.50"), UUID(int=1), date.min, time(1, 2)]
    found += [timedelta(1, 2), datetime(2000, 1, 2, tzinfo=timezone(timedelta(hours=2)))]
    found += [Color.RED, Named(1), Data(Decimal(1)), Struct({1})]
    if release >= (0, 4):
        found += [Model(name="a", born=date.min)]
    if release >= (0, 6):
        found += [Attrs(1), PurePosixPath("a/b"), IPv4Address(1), re.compile("a+", re.IGNORECASE)]
        found += [HttpUrl("https://example.org/a")]
    if release >= (0, 8):
        found += [root := Account()]
        root.children.append(Account(root))
    return found


class Shelf(dengine.Machine):
    def __init__(self):
        self.values = []
        self.count = 0

    @dengine.command
    def fill(self, release: tuple[int, int]) -> None:
        self.values = samples(release)

    @dengine.command
    def add(self) -> None:
        self.count += 1

    @dengine.query
    def check(self, release: tuple[int, int]) -> list[int]:
        assert repr(self.values) == repr(samples(release)), self.values
        roots = [each for each in self.values if isinstance(each, Account)]
        assert all(root.children[0].parent is root for root in roots)
        return [len(self.values), self.count]


def write(directory, release):
    store = dengine.open(directory, machines={"shelf": Shelf(), "unused": Shelf()})
    store.machine("shelf").fill(release)
    store.machine("shelf").add()
    store.snapshot()
    store.machine("shelf").add()
    return store.machine("shelf").check(release)


def read(directory, release):
    with dengine.open(directory, machines={"shelf": Shelf(), "unused": Shelf()}) as store:
        return store.machine("shelf").check(release)

"""Pairs of releases of an application: changes that docs/machines.md allows, and mistakes.

Every command takes the name of a new seat, and returns what the query `all` will report for it.
"""

from dataclasses import dataclass, replace

from tests.machines.programs import hash_in

FIRST = """
import dataclasses, pathlib, msgspec, pydantic, dengine

SOURCE = pathlib.Path(__file__).read_text()

@dataclasses.dataclass
class Booking:
    who: str

class Seats(dengine.Machine):
    def __init__(self):
        self.taken = {}

    def receipt(self, seat):
        booking = self.taken[seat]
        return {name: getattr(booking, name) for name in type(booking).__annotations__}

    def describe(self, seat):
        booking = self.taken[seat]
        return {"who": booking.who}

    @dengine.command
    def book(self, seat: str, booking: Booking) -> dict:
        self.taken[seat] = booking
        return self.receipt(seat)

    @dengine.command
    def block(self, seat: str) -> dict:
        self.taken[seat] = self.taken.pop(seat)
        return self.receipt(seat)

    @dengine.command
    def pad(self, text: str) -> None:
        pass

    @dengine.query
    def all(self) -> dict:
        return {seat: self.describe(seat) for seat in self.taken}

    @dengine.query
    def source(self) -> str:
        return SOURCE

class Standing(Seats):
    pass
"""
ANN = {"who": "ann"}


@dataclass(frozen=True)
class Release:
    source: str = FIRST
    machines: tuple[str, ...] = ("seats",)  # each is of the class with its name

    def edited(self, *edits: tuple[str, str]) -> "Release":
        source = self.source
        for old, new in edits:
            assert source.count(old) == 1, old
            source = source.replace(old, new)
        return replace(self, source=source)

    def paths(self) -> dict[str, str]:
        return {name: f"app:{name.title()}" for name in self.machines}


@dataclass(frozen=True)
class Call:
    command: str
    args: tuple[object, ...] = ()  # after the seat
    machine: str = "seats"


@dataclass(frozen=True)
class Change:
    old: Release
    new: Release
    call: Call | None = None  # one that only one of the releases accepts

    def calls(self) -> list[Call]:
        return [Call("book", (ANN,)), *filter(None, [self.call])]

    def reversed(self) -> "Change":
        return replace(self, old=self.new, new=self.old)


def edit(old: Release, *edits: tuple[str, str], call: Call | None = None) -> Change:
    return Change(old, old.edited(*edits), call)


def declared(change: Change, name: str) -> Change:
    """Declare that the edit of a command changes nothing."""
    hashes = "-".join(hash_in(each.source, name) for each in (change.old, change.new))
    plain, marked = (
        f"command{each}\n    def {name}(" for each in ("", f'(same_effect="{hashes}")')
    )
    return replace(change, new=change.new.edited((plain, marked)))


BASE = Release()
DATACLASS = "@dataclasses.dataclass\nclass Booking:"
RECORDS = {
    "dataclass": BASE,
    "struct": BASE.edited((DATACLASS, "class Booking(msgspec.Struct):")),
    "model": BASE.edited((DATACLASS, "class Booking(pydantic.BaseModel):")),
}
BOOK = "@dengine.command\n    def book(self, seat: str, booking: Booking) -> dict:\n"
PAD = "@dengine.command\n    def pad("
FIELD = [
    ("    who: str\n", "    who: str\n    paid: int = 0\n"),
    ("booking.who}", 'booking.who, "paid": booking.paid}'),
]


def version_2(statement: str) -> tuple[str, str]:
    return (
        BOOK,
        f"""@dengine.command(version=2)
    def book(self, seat: str, booking: Booking) -> dict:
        {statement}
        self.taken[seat] = booking
        return self.receipt(seat)

    @book.was(1)
    def book_1(self, seat: str, booking: Booking) -> dict:
""",
    )


def with_state_field(old: Release) -> Change:
    """The field is set by a new version of the command, and is not in its arguments."""
    old = old.edited(
        ("booking: Booking) -> dict:\n", "booking: dict) -> dict:\n"),
        ("self.taken[seat] = booking\n", "self.taken[seat] = Booking(**booking)\n"),
    )
    new = """@dengine.command(version=2)
    def book(self, seat: str, booking: dict) -> dict:
        self.taken[seat] = Booking(**booking, paid=90)
        return self.receipt(seat)

    @book.was(1)
    def book_1("""
    return edit(old, *FIELD, ("@dengine.command\n    def book(", new))


NO_MACHINES = Release(machines=())
ADDITIONS = {
    "sole machine": Change(NO_MACHINES, BASE),
    "sole machine, unused": Change(NO_MACHINES, replace(BASE, machines=("standing",))),
    "machine": Change(
        BASE, replace(BASE, machines=("seats", "standing")), Call("book", (ANN,), "standing")
    ),
    "unused machine": Change(BASE, replace(BASE, machines=("seats", "standing"))),
    "attribute": edit(BASE, ("self.taken = {}\n", "self.taken = {}\n        self.revenue = 0\n")),
    **{
        f"{name} field": edit(old, *FIELD, call=Call("book", (ANN | {"paid": 90},)))
        for name, old in RECORDS.items()
    },
}
FIX = edit(BASE, ("self.taken.pop(seat)", 'Booking(who="nobody")'), call=Call("block"))
ARGUMENT = edit(
    BASE,
    (BOOK, BOOK.replace("Booking)", 'Booking, by: str = "")') + "        booking.who += by\n"),
    call=Call("book", (ANN, " by bob")),
)
TITLED = BASE.edited(
    ("self.taken = {}\n", 'self.taken = {}\n        self.title = "dr "\n'),
    (BOOK, BOOK + "        booking.who = self.title + booking.who\n"),
)
RENAMED = [("    who: str\n", '    name: str = ""\n'), ("booking.who}", "booking.name}")]
SIGNED = BASE.edited(
    ("class Seats(", 'MARK = "!"\n\ndef signed(who):\n    return who + MARK\n\nclass Seats('),
    (
        "    def receipt(",
        "    def name(self, who):\n        return signed(who)\n\n    def receipt(",
    ),
    (BOOK, BOOK + "        booking.who = self.name(booking.who)\n"),
)
REORDERED = "who + MARK", 'f"{who}{MARK}"'
DECLARATION = 'command(same_effect="c50c9bff-39a400f3-39a400f3")\n    def book('  # from the error
CHANGES = {
    "edit a comment": edit(BASE, (BOOK, BOOK + '        """Books a seat."""  # for good\n\n')),
    "edit a body": edit(BASE, (BOOK, BOOK + "        booking.who = booking.who.title()\n")),
    "edit a method": edit(SIGNED, ("return signed(who)", "return signed(who.title())")),
    "edit a function": edit(SIGNED, ("who + MARK", "MARK + who")),
    "edit a function, declared": edit(SIGNED, REORDERED, ("command\n    def book(", DECLARATION)),
    "edit a constant": edit(SIGNED, ('"!"', '"?"')),
    "edit a class": edit(
        BASE, ("who: str\n", "who: str\n    def __post_init__(self):\n        self.who += ''\n")
    ),
    "reformat a function": edit(SIGNED, ("return who + MARK", "return (\n who\n + MARK)  # loud")),
    "add a function": edit(SIGNED, ("def signed(", "def other():\n    return MARK\n\ndef signed(")),
    "edit a query": edit(BASE, ("for seat in self.taken}", "for seat in sorted(self.taken)}")),
    "edit a method of a query": edit(BASE, ('{"who": booking.who}', "dict(who=booking.who)")),
    "change an initial value": edit(TITLED, ('"dr "', '"prof "')),
    **{f"rename {name} field": edit(old, *RENAMED) for name, old in RECORDS.items()},
    "fix an exception": FIX,
    "fix an exception, declared": declared(FIX, "block"),
    "add an argument": ARGUMENT,
    "add an argument, declared": declared(ARGUMENT, "book"),
    "add a version": edit(BASE, version_2("booking.who = booking.who.title()")),
    "add a command": edit(
        BASE,
        (
            PAD,
            f"""@dengine.command
    def sell(self, seat: str) -> dict:
        return self.book(seat, Booking(who="sold"))

    {PAD}""",
        ),
        call=Call("sell"),
    ),
    "rename a command": edit(
        BASE,
        ("command\n    def book(", 'command(formerly="book")\n    def reserve('),
        call=Call("reserve", (ANN,)),
    ),
    "retire a command": edit(
        BASE, ("command\n    def book(", "command(retired=True)\n    def book(")
    ),
    **{f"add {what}": change for what, change in ADDITIONS.items()},
    **{f"add {name} field, state only": with_state_field(old) for name, old in RECORDS.items()},
    **{f"remove {what}": change.reversed() for what, change in ADDITIONS.items()},
}

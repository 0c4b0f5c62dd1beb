"""Which edits of a machine's module count as edits of a command, and how they are declared."""

import re
import sys

import pytest

import dengine
from dengine._machines import versions
from dengine._machines.state import MachineSet
from dengine.errors import FormatError, RequestError
from tests.campaigns.rollouts.changes import Release
from tests.campaigns.rollouts.nodes import instances, own_modules
from tests.machines.programs import as_if_killed

BANK = Release("""
import dataclasses, enum, functools, dengine
from math import floor as rounded

BASE = 1
RATE: int = BASE + 1
OPENING = 1000
PAGE = 10
LIMITS = {"day": 500}
LIMITS["week"] = 900
RULES = {}
if BASE > 0:
    BONUS = 3

def rule(function):
    RULES[function.__name__] = function
    return function

@rule
def small(amount):
    return amount < 5

def counted(function):
    @functools.wraps(function)
    def wrapper(self, *args):
        self.calls += 1
        return function(self, *args)
    return wrapper

def tax(amount, account):
    return rounded(amount / 7) + account.surcharge()

def total(entries):
    return sum(entries)

class Settings:
    MINIMUM = 2
    WIDTH = 80

class Kind(enum.Enum):
    CASH = enum.auto()
    CARD = enum.auto()

@dataclasses.dataclass
class Record:
    def signed(self):
        return +self.amount

@dataclasses.dataclass
class Entry(Record):
    amount: int
    tax: int
    is_open: bool = True
    def label(self):
        return "entry"

@dataclasses.dataclass
class Note:
    text: str = "none"
    def __post_init__(self):
        self.text = self.text.strip()

@dataclasses.dataclass
class Journal:
    entries: dict
    def __setitem__(self, key, entry):
        self.entries[key] = entry

class Report:
    def get(self):
        return "report"

class Fees:
    PERCENT = 4
    def fee(self, amount):
        return amount * RATE * self.PERCENT // 100 + self.flat + self.SHARE

class Seats(Fees, dengine.Machine):
    def __init__(self):
        self.total, self.calls = OPENING, 0
        self.journal = Journal({})

    @property
    def flat(self):
        return BONUS - 3

    def surcharge(self):
        return 0 * 11

    def on_card(self):
        return "card"

    def shown(self):
        return self.total + 0

    @dengine.command
    @counted
    def pay(self, amount: int, note: Note | None = None) -> int:
        total = min(amount, LIMITS.get("week")) - self.fee(amount) + Settings.MINIMUM
        self.journal[self.calls] = entry = Entry(total, tax(amount, self))
        self.total += entry.signed() + Kind.CASH.value + any(r(amount) for r in RULES.values())
        getattr(self, f"on_{Kind.CARD.name.lower()}")()
        return self.total

    @dengine.command
    def clear(self) -> None:
        self.total = 0

    @dengine.query
    def get(self) -> list:
        return [self.shown(), total([PAGE, Settings.WIDTH]), Report().get()]

Seats.SHARE = 6

if __name__ == "__main__":
    RATE = 99
""")
CONSTANT = "BASE + 1", "1 + BASE"
METHOD = "0 * 11", "0 * 12"
FIELD = "    is_open: bool = True\n", "    is_open: bool = True\n    by: str = ''\n"
EDITS = {
    "RATE": CONSTANT,
    "BASE": ("BASE = 1", "BASE = 2"),
    "BONUS": ("BASE > 0", "BASE > -1"),
    "LIMITS": ("900", "901"),
    "small": ("amount < 5", "amount < 6"),
    "counted": ("calls += 1", "calls += 2"),
    "a decorator": ("    @counted\n", ""),
    "tax": ("/ 7", "/ 8"),
    "rounded": ("floor as", "ceil as"),
    "Settings.MINIMUM": ("MINIMUM = 2", "MINIMUM = 3"),
    "Kind.CASH": ("    CASH =", "    GIFT = enum.auto()\n    CASH ="),
    "Record.signed": ("+self.amount", "-self.amount"),
    "Entry(2)": ("    amount: int\n    tax: int\n", "    tax: int\n    amount: int\n"),
    "Entry.is_open": ("= True", "= False"),
    "Entry": ("    def label", "    def __post_init__(self):\n        self.tax = 0\n    def label"),
    "Note": (".strip()", ".title()"),
    "Note.text": ("text: str", "text: bytes"),
    "Journal.__setitem__": ("[key] = entry", "[-key] = entry"),
    "self.PERCENT": ("PERCENT = 4", "PERCENT = 5"),
    "self.SHARE": ("SHARE = 6", "SHARE = 7"),
    "self.flat": ("BONUS - 3", "BONUS - 2"),
    "self.fee": ("    def shown", "    def fee(self, amount):\n        return 0\n    def shown"),
    "self.surcharge": METHOD,
    "self.on_card": ('"card"', '"cheque"'),
}
HARMLESS = {
    "formatting": ("amount / 7", "(\n amount\n / 0x7)"),
    "comment and docstring": (
        "def tax(amount, account):",
        'def tax(amount, account):  # a\n    "b"',
    ),
    "type hints": ("def tax(amount, account):", "def tax(amount: int, account: 'Seats') -> int:"),
    "hint of a constant": ("RATE: int", "RATE"),
    "new function": ("def total(", "def other():\n    return 1\ndef total("),
    "new method": ("    def shown", "    def other(self):\n        return 1\n    def shown"),
    "new field": FIELD,
    "new member of an enum": ("CARD = enum.auto()", "CARD = enum.auto()\n    GIFT = enum.auto()"),
    "first default of a field": ("tax: int", "tax: int = 0"),
    "default of a logged field": ('"none"', '"nothing"'),
    "query": ("[self.shown(),", "[-self.shown(),"),
    "method of a query": ("self.total + 0", "self.total + 1"),
    "function of a query": ("sum(entries)", "max(entries)"),
    "constant of a query": ("PAGE = 10", "PAGE = 20"),
    "class constant of a query": ("80", "100"),
    "class of a query": ('"report"', '"summary"'),
    "unused method": ('"entry"', '"line"'),
    "initial value": ("OPENING = 1000", "OPENING = 5"),
    "script": ("99", "98"),
    "name of a base class": ("class Seats(Fees,", "class More(Fees):\n    pass\nclass Seats(More,"),
}


@pytest.fixture
def program(tmp_path):
    with own_modules():
        yield lambda release: MachineSet(instances(release, tmp_path)).versions


def edited_commands(own, other):
    return {key: edit for key, edit in own.differing([other.announcement()]).items() if "/" in key}


def declare(program, release, *others):
    """Return a release with the `same_effect` that the errors for these others suggest."""
    for other in others:
        own = program(release)
        edit = edited_commands(own, program(other))["seats.pay/1"]
        marked = f'command(same_effect="{edit}-{own.code["seats.pay/1"].own[0]}")\n    @counted'
        release = Release(re.sub(r"command.*\n    @counted", marked, release.source))
    return release


@pytest.mark.parametrize("name", EDITS)
def test_edit_of_what_a_command_uses_is_an_edit_of_that_command_alone(program, name):
    old, new = program(BANK), program(BANK.edited(EDITS[name]))
    assert [*edited_commands(old, new)] == [*edited_commands(new, old)] == ["seats.pay/1"]
    new.known[1] = old.announcement()
    assert name in new.edited_uses("seats.pay/1")


@pytest.mark.parametrize("name", HARMLESS)
def test_other_edit_is_none(program, name):
    old, new = program(BANK), program(BANK.edited(HARMLESS[name]))
    assert edited_commands(old, new) == edited_commands(new, old) == {}


# Each has definitions, an expression that uses them, and what is added at #.
ENUM = "class Kind(enum.Enum):\n    A = 1\n    #"
RECORD = "@dataclasses.dataclass\nclass Box:\n    size: int\n    #"
BASE = "class Base:\n    RATE = 1\n    def fee(self): return self.RATE\n"
DERIVED = BASE + "class Gold(Base):\n    pass\n    #"
RULE = "RULES = {}\ndef rule(f):\n    RULES[f.__name__] = f\n@rule\ndef a(): pass\n#"
LISTED = RULE.replace("{}", "[]").replace("[f.__name__] = f", ".append(f)")
ADDITIONS = {
    "member of an iterated enum": (ENUM, "[each for each in Kind]", "B = 2", True),
    "member of a listed enum": (ENUM, "Kind.__members__", "B = 2", True),
    "member of an enum": (ENUM, "Kind.A", "B = 2", False),
    "operator": (RECORD, "bool(Box(1))", "def __bool__(self): return False", True),
    "field of a dumped record": (RECORD, "dataclasses.asdict(Box(1))", "more: int = 0", True),
    "field of a listed record": (RECORD, "dataclasses.fields(Box(1))", "more: int = 0", True),
    "field beside one named fields": (RECORD, "Box(1).fields", "more: int = 0", False),
    "field": (RECORD, "Box(1).size", "more: int = 0", False),
    "override of a constant": (DERIVED, "Gold().fee()", "RATE = 2", True),
    "override of a method": (DERIVED, "Gold().fee()", "def fee(self): return 0", True),
    "method of a subclass": (DERIVED, "Gold().fee()", "def name(self): return 0", False),
    "function that hides a builtin": ("#", "round(0.5)", "def round(x): return 1", True),
    "entry of a list": (LISTED, "[f() for f in RULES]", "@rule\ndef b(): pass", True),
    "entry of an iterated dict": (RULE, "[*RULES.values()]", "@rule\ndef b(): pass", True),
    "entry of a dict": (RULE, "RULES['a']()", "@rule\ndef b(): pass", False),
}


@pytest.mark.parametrize("name", ADDITIONS)
def test_an_addition_is_an_edit_if_a_command_would_use_it(program, name):
    definitions, expression, addition, is_edit = ADDITIONS[name]
    release = Release(
        f"import dataclasses, enum, dengine\n{definitions}\nclass Seats(dengine.Machine):\n"
        f"    @dengine.command\n    def pay(self) -> None:\n        self.last = {expression}\n"
    )
    old, new = program(release), program(release.edited(("#", addition)))
    assert bool(edited_commands(old, new)) == bool(edited_commands(new, old)) == is_edit


VALUES = Release("""
import dataclasses, enum, typing, pydantic, dengine

class Kind(enum.Enum):
    CASH = 1

class Right(enum.Flag):
    READ = 1

class Card(pydantic.BaseModel, use_enum_values=True):
    kind: Kind

@dataclasses.dataclass
class Payment:
    kinds: dict[Kind, int]
    rights: Right | None = None
    card: Card | None = None
    way: typing.Literal["post"] = "post"
    reply: typing.Literal["mail", "none"] = "mail"

class Seats(dengine.Machine):
    @dengine.command
    def pay(self, payments: list[Payment]) -> None:
        pass
""")


@pytest.mark.parametrize(
    "new", [{"kinds": {2: 1}}, {"rights": 3}, {"card": {"kind": 2}}, {"way": "mail"}]
)
def test_a_new_value_is_rejected_until_every_member_has_it(program, new):
    own = program(
        VALUES.edited(
            ("CASH = 1", "CASH = 1\n    CARD = 2"),
            ("READ = 1", "READ = 1\n    WRITE = 2"),
            ('["post"]', '["post", "mail"]'),
            ('= "mail"\n', '= "mail"\n    speed: typing.Literal[1, 2] = 2\n'),
        )
    )
    previous, old = program(VALUES), {"kinds": {1: 2}, "rights": 1, "card": {"kind": 1}}

    def encode(payment, peer):
        own.known[2] = peer.announcement()
        own.agree(1, [1, 2])
        return own.methods["seats"]["pay"].encode([[payment]], {}, own.unknown[b"seats.pay/1"])

    assert encode(old | new, own) != encode(old, own) == encode(old, previous)
    with pytest.raises(RequestError, match="not all nodes run a program that has this enum"):
        encode(old | new, previous)


def test_classes_of_one_name_in_two_modules_have_a_stable_hash(program, tmp_path, monkeypatch):
    source = """
import dataclasses, dengine
@dataclasses.dataclass
class Entry:
    %s: int
class Seats(%s):
    def %s(self):
        return dataclasses.asdict(Entry(1))
    @dengine.command
    def pay(self) -> None:
        self.last = self.first(), self.second()
"""
    (tmp_path / "bank.py").write_text(source % ("a", "dengine.Machine", "first"))
    monkeypatch.syspath_prepend(tmp_path)
    derived = Release("import bank" + source % ("b", "bank.Seats", "second"))
    try:
        assert len({program(derived).code["seats.pay/1"].everything for _ in range(12)}) == 1
    finally:
        del sys.modules["bank"]


def test_what_a_command_uses_has_the_same_hashes_in_every_release_and_version_of_python(program):
    assert f"{program(BANK).code['seats.pay/1'].everything:x}" == "8bdf780261d38616"


def test_declarations_cover_their_edits_in_both_directions_and_outlast_additions(program):
    second = declare(program, BANK.edited(CONSTANT), BANK)
    third = second.edited(FIELD)
    fourth = declare(
        program, third.edited(METHOD, ("return self.total\n", "return +self.total\n")), third
    )
    programs = [*map(program, (BANK, second, third, fourth))]
    assert not any(edited_commands(one, other) for one in programs for other in programs)
    later = program(fourth.edited(("1 + BASE", "2 + BASE")))
    assert all(edited_commands(later, other) for other in programs)


def test_announcement_that_is_too_large_still_shows_an_edit(program, monkeypatch):
    monkeypatch.setattr(versions, "MAX_ANNOUNCED_BYTES", 0)
    old, new = program(BANK), program(BANK.edited(METHOD))
    assert len(old.announcement()["seats.pay/1@uses"]) == 1
    assert edited_commands(new, old)
    assert not edited_commands(old, old)
    assert not edited_commands(new, new)


def test_edit_after_a_crash_is_refused_until_it_is_declared(tmp_path):
    def pay(release):
        with dengine.open(tmp_path / "data", machines=instances(release, tmp_path)) as store:
            return store.machine("seats").pay(100)

    edited = BANK.edited(CONSTANT)
    with own_modules(), as_if_killed():
        assert pay(BANK) == 1089
        with pytest.raises(FormatError, match=r"source of seats\.pay.*data is intact") as raised:
            pay(edited)
        [declaration] = re.findall('same_effect="[^"]+"', str(raised.value))
        declared = edited.edited(("\n    @counted", f"({declaration})\n    @counted"))
        assert [pay(declared), pay(BANK)] == [1178, 1267]


def test_command_of_a_base_in_another_module_uses_an_override(program, tmp_path, monkeypatch):
    (tmp_path / "bank.py").write_text(BANK.source)
    monkeypatch.syspath_prepend(tmp_path)
    derived = Release("import bank\nclass Seats(bank.Seats):\n    PERCENT = 5\n")
    try:
        assert edited_commands(program(derived), program(derived.edited(("5", "6"))))
    finally:
        del sys.modules["bank"]

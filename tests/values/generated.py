"""Generates types with a value each, stores them, and checks what is read.

    python tests/values/generated.py COUNT [--from SEED]

A case is a module, which is printed if it fails. Each type brings its own comparison, so nothing
here depends on how dengine compares values. A value must be read back equal, and may be refused
only if it is not when the check is switched off.
"""

import argparse
import contextlib
import logging
import sys
import tempfile
import warnings
from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass, replace
from datetime import datetime
from random import Random
from types import ModuleType
from typing import Any
from unittest.mock import patch
from uuid import UUID

import dengine
from dengine._machines.command_results import run_query
from dengine._model.interrupts import ignoring
from dengine._values.codecs import checked_codec

PRELUDE = """
import dataclasses, enum, re, attrs, msgspec, numpy, pydantic, sqlmodel
from collections import deque
from collections.abc import Collection, Iterable, Mapping, MutableSequence, Reversible, Sequence
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from ipaddress import IPv4Address
from math import inf, nan
from pathlib import Path
from time import perf_counter_ns
from typing import Annotated, Any, Generic, Literal, NamedTuple, NewType, Optional, TypeVar, Union
from uuid import UUID
from zoneinfo import ZoneInfo
from pydantic import AfterValidator, Base64Bytes, BaseModel, BeforeValidator, ConfigDict, Field
from pydantic import HttpUrl, Json, PlainSerializer, RootModel, SecretBytes, SecretStr
from pydantic import WrapSerializer, WrapValidator
from sqlalchemy.orm import registry
from typing_extensions import TypeAliasType, TypedDict
T = TypeVar("T")
class Color(enum.Enum):
    RED = "red"
CLOCK = [1]  # advances between a write and a read
class Handle:  # has no __eq__
    def __init__(self, number):
        self.number = getattr(number, "number", number)
Array = Annotated[
    numpy.ndarray, pydantic.PlainValidator(numpy.asarray), PlainSerializer(numpy.ndarray.tolist)
]
Handled = Annotated[
    Handle, pydantic.PlainValidator(Handle), PlainSerializer(lambda handle: handle.number % 10)
]
"""
LEAVES = {
    "int": ["1", "-7", "2**62"],
    "bool": ["True"],
    "float": ["0.125", "1e-7", "1.5", "2.0", "nan", "inf"],
    "str": ["'a'", "'MQ=='", "'2000-01-02'", "'é'", "'7'", "''"],
    "bytes": ["b'abc'", "b'abcd'", "b'\\xff\\xfe'", "b''"],
    "Decimal": ["Decimal('0.0049')", "Decimal('9.50')"],
    "UUID": ["UUID(int=7)"],
    "Color": ["Color.RED"],
    "date": ["date(2000, 1, 2)"],
    "time": ["time(1, 2, 3, 456)"],
    "timedelta": ["timedelta(seconds=30)", "timedelta(days=2, microseconds=1)"],
    "datetime": [
        "datetime(2020, 1, 2, 3, 4, 5, 678)",
        "datetime(2020, 1, 2, tzinfo=UTC)",
        "datetime(1970, 1, 2, tzinfo=UTC)",
        "datetime(2025, 10, 26, 2, 30, fold=1, tzinfo=ZoneInfo('Europe/Berlin'))",
    ],
    "Literal['a', 'b']": ["'b'"],
}
PYDANTIC_LEAVES = {
    "SecretStr": ["SecretStr('4711')", "SecretStr('')"],
    "SecretBytes": ["SecretBytes(b'4711')"],
    "HttpUrl": ["HttpUrl('https://example.org/a')"],
    "Path": ["Path('/a')"],
    "IPv4Address": ["IPv4Address('192.0.2.1')"],
    "re.Pattern": ["re.compile('a')", "re.compile('a', re.I)"],
    "Base64Bytes": ["b'YWJjZA=='", "b'WVdKag=='"],
    "Json[list[int]]": ["'[1, 2]'"],
    "Json[list[Annotated[float, PlainSerializer(round)]]]": ["'[1.25]'", "'[1.0]'"],
}
SERIALIZERS = {
    "Decimal": ["lambda v: f'{v:.2f}'", "lambda v: float(v)"],
    "float": ["lambda v: round(v, 1)"],
    "str": ["lambda v: v.upper()", "lambda v: 'x' * len(v)"],
    "int": ["lambda v: float(v + 1) - 1", "lambda v: abs(v)"],
    "bytes": ["lambda v: v.hex()"],
    "datetime": ["lambda v: v.strftime('%Y-%m-%dT%H:%M:%S')", "lambda v: v.isoformat()"],
    "timedelta": ["lambda v: v.total_seconds() / 60", "lambda v: int(v.total_seconds())"],
}
UNDECLARED = [
    *("1", "'a'", "None", "(1, 2)", "{3}", "{'k': [Decimal('1.50')]}", "{1: 'a'}", "UUID(int=7)"),
    *("date(2000, 1, 2)", "Color.RED", "timedelta(seconds=30)", "b'abc'", "[(1, nan)]"),
    "datetime(2020, 1, 2, tzinfo=UTC)",
    "datetime(2020, 1, 2, tzinfo=ZoneInfo('Europe/Berlin'))",
]
SETTINGS = [
    "ser_json_bytes='base64'",
    "ser_json_bytes='hex'",
    "val_json_bytes='base64'",
    "ser_json_bytes='base64', val_json_bytes='base64'",
    "ser_json_temporal='milliseconds'",
    "ser_json_temporal='seconds'",
    "ser_json_inf_nan='strings'",
    "ser_json_inf_nan='constants'",
    "json_encoders={Decimal: lambda v: f'{v:.1f}'}",
    "alias_generator=str.upper, validate_by_name=True",
    "serialize_by_alias=True",
    "extra='forbid'",
    "extra='allow'",
    "frozen=True",
    "strict=True",
    "use_enum_values=True",
    "validate_assignment=True",
    "revalidate_instances='always'",
    "defer_build=True",
]
MACHINE_WAYS = ("argument", "result")
Matches = Callable[[Any, Any], bool]


@dataclass(frozen=True)
class Typed:
    hint: str
    value: str
    matches: Matches  # takes what was written and what was read


def equal(written: Any, read: Any) -> bool:
    if isinstance(written, datetime) and isinstance(read, datetime) and written.tzinfo:
        return written.isoformat() == read.isoformat()
    if type(written) in (list, tuple) and type(read) in (list, type(written)):
        return len(written) == len(read) and all(map(equal, written, read))
    return bool(written == read or (written != written and read != read))


def each_of(*inner: Matches) -> Matches:
    def matches(written: Any, read: Any) -> bool:
        if not isinstance(read, (list, tuple, set, frozenset, deque)):
            return False
        pairs = list(enumerate(zip(written, read, strict=False)))
        return len(written) == len(read) and all(inner[n % len(inner)](*p) for n, p in pairs)

    return matches


class Generator:
    """Writes the classes of one case."""

    def __init__(self, draw: Random, way: str, seed: int) -> None:
        self.draw, self.way, self.seed, self.count = draw, way, seed, 0
        self.is_comparable = True  # False once there is a field that `==` cannot compare
        self.classes: list[str] = []
        self.later: list[str] = []  # the targets of forward references

    def name(self, stem: str) -> str:
        self.count += 1
        return f"{stem}{self.count}_{self.seed}"  # a repeated log line would be dropped

    def chance(self, share: float) -> bool:
        return self.draw.random() < share

    def any(self, depth: int, in_model: bool) -> Typed:
        makers = [self.container, self.union, self.alias, self.model, self.model, self.record]
        if depth <= 0 or self.chance(0.3):
            return self.leaf(in_model)
        if self.chance(0.15):
            return self.draw.choice([self.bounded, self.iterable, self.initialized])(in_model)
        return self.draw.choice(makers)(depth - 1, in_model)

    def leaf(self, in_model: bool) -> Typed:
        if self.chance(0.12):
            return Typed("Any", self.draw.choice(UNDECLARED), equal)
        if in_model and self.chance(0.12):
            return self.validated()
        if in_model and self.chance(0.04):
            return self.incomparable()
        leaves = PYDANTIC_LEAVES if in_model and self.chance(0.15) else LEAVES
        hint, values = self.draw.choice([*leaves.items()])
        if in_model and hint in SERIALIZERS and self.chance(0.35):
            function, when = (
                self.draw.choice(SERIALIZERS[hint]),
                self.draw.choice(["json", "always"]),
            )
            hint = f"Annotated[{hint}, PlainSerializer({function}, when_used={when!r})]"
        return Typed(hint, self.draw.choice(values), equal)

    def validated(self) -> Typed:
        hint, value = self.draw.choice(
            [
                ("str, AfterValidator(str.strip)", "' a '"),
                ("str, AfterValidator(lambda v: 'h' + v)", "'a'"),
                ("int, AfterValidator(lambda v: perf_counter_ns())", "1"),
                ("int, WrapValidator(lambda v, then: then(v))", "1"),
                ("int, WrapSerializer(lambda v, then: then(v))", "1"),
                (
                    "list[str], BeforeValidator(lambda v: v.split(',')), "
                    "AfterValidator(lambda v: [*v[:-1], v[-1].replace(';', ',')]), "
                    "PlainSerializer(','.join)",
                    self.draw.choice(["'a,b'", "'a;b'"]),
                ),
            ]
        )
        return Typed(f"Annotated[{hint}]", value, equal)

    def incomparable(self) -> Typed:
        self.is_comparable = False
        if self.chance(0.3):
            value = f"Handle({self.draw.choice([7, 17])})"
            return Typed("Handled", value, lambda written, read: written.number == read.number)
        items, dtype = self.draw.choice([[1], [1, 2]]), self.draw.choice(["uint8", "int64"])
        return Typed("Array", f"numpy.array({items}, {dtype!r})", lambda w, r: repr(w) == repr(r))

    def bounded(self, in_model: bool) -> Typed:
        """Return a type variable, alone or in a generic class, with a subclass of its bound."""
        base, derived, variable, box = map(self.name, ("Bound", "Derived", "Variable", "Box"))
        decorator, parent = "", "BaseModel, "
        if not in_model and self.chance(0.5):
            decorator, parent = "@dataclasses.dataclass\n", ""
        self.define(f"{decorator}class {base}({parent}):", ["a: int"])
        self.define(f"{decorator}class {derived}({base}):", ["b: int"])
        self.classes.append(f"{variable} = TypeVar({variable!r}, bound={base})")
        value = self.draw.choice([f"{base}(a=1)", f"{derived}(a=1, b=2)"])
        matches = equal
        if self.chance(0.5):
            return Typed(variable, value, matches)
        self.define(f"{decorator}class {box}({parent}Generic[{variable}]):", [f"a: {variable}"])
        hint = self.draw.choice([box, f"{box}[{value.partition('(')[0]}]"])
        return Typed(hint, f"{hint}(a={value})", self.by_fields({"a": Typed("", "", matches)}))

    def iterable(self, in_model: bool) -> Typed:
        """Return an abstract container."""
        self.is_comparable = False  # pydantic makes it an iterator, which encoding uses up
        hint = "Iterable" if in_model else self.draw.choice(["Iterable", "Reversible"])
        return Typed(f"{hint}[UUID]", "[UUID(int=7)]", lambda _, read: [*read] == [UUID(int=7)])

    def initialized(self, in_model: bool) -> Typed:
        name, change = self.name("Initialized"), self.draw.choice(["self.a * 2", "abs(self.a)"])
        lines = ["a: int", f"def __post_init__(self): self.a = {change}"]
        self.define(f"@dataclasses.dataclass\nclass {name}:", lines)
        return Typed(name, f"{name}(1)", equal)

    def container(self, depth: int, in_model: bool) -> Typed:
        inner = self.any(depth, in_model)
        hint, value, items = inner.hint, inner.value, each_of(inner.matches)

        def values(written: Any, read: Any) -> bool:
            is_alike = isinstance(read, dict) and written.keys() == read.keys()
            return is_alike and all(inner.matches(written[key], read[key]) for key in written)

        return self.draw.choice(
            [
                Typed(f"list[{hint}]", f"[{value}, {value}]", items),
                Typed(f"Sequence[{hint}]", f"({value},)", items),
                Typed(f"{'' if in_model else 'Mutable'}Sequence[{hint}]", f"[{value}]", items),
                Typed(f"{'list' if in_model else 'Collection'}[{hint}]", f"[{value}]", items),
                Typed(f"tuple[{hint}, ...]", f"({value},)", items),
                Typed(f"tuple[{hint}, int]", f"({value}, 1)", each_of(inner.matches, equal)),
                Typed(f"frozenset[{hint}]", f"frozenset([{value}])", items),
                Typed(f"{'deque' if in_model else 'list'}[{hint}]", f"[{value}]", items),
                Typed(f"dict[str, {hint}]", f"{{'k': {value}}}", values),
                Typed(f"Mapping[int, {hint}]", f"{{1: {value}}}", values),
                Typed(f"dict[date, {hint}]", f"{{date.min: {value}}}", values),
            ]
        )

    def union(self, depth: int, in_model: bool) -> Typed:
        if self.chance(0.4):
            inner = self.any(depth, in_model)
            return replace(inner, hint=f"Optional[{inner.hint}]")
        if self.chance(0.3):  # two classes with the same fields
            first = self.draw.choice([self.model, self.record])(depth, in_model)
            twin = self.name("Twin")
            if "[" not in first.hint and not first.hint.startswith("Row"):
                self.classes.append(self.classes[-1].replace(first.hint, twin))
                return replace(first, hint=f"Union[{twin}, {first.hint}]")
            return first
        # pydantic may convert a value to the other member as it builds the model.
        first = self.draw.choice([self.model, lambda *_: self.plain_leaf()])(depth, in_model)
        hints = [first.hint, self.draw.choice([*LEAVES, "dict[str, Any]", "list[int]"])]
        self.draw.shuffle(hints)
        return replace(first, hint=f"Union[{', '.join(hints)}]")

    def plain_leaf(self) -> Typed:
        hint, values = self.draw.choice([*LEAVES.items()])
        return Typed(hint, values[0], equal)

    def alias(self, depth: int, in_model: bool) -> Typed:
        inner, name = self.any(depth, in_model), self.name("Alias")
        form = self.draw.choice(["TypeAliasType", "NewType"])
        self.classes.append(f"{name} = {form}({name!r}, {inner.hint})")
        return replace(inner, hint=name)

    def fields(self, depth: int, in_model: bool) -> dict[str, Typed]:
        names = "abc"[: self.draw.randint(1, 3)]
        return {name: self.any(depth, in_model) for name in names}

    def record(self, depth: int, in_model: bool) -> Typed:
        """Return a dataclass, attrs class, struct, named tuple or TypedDict."""
        kinds = ["dataclasses", "pydantic.dataclasses", "NamedTuple", "TypedDict"]
        kind = self.draw.choice(kinds if in_model else [*kinds, "attrs", "attrs", "msgspec"])
        fields, name = self.fields(depth, in_model), self.name("Record")
        hint, lines = name, {field: f"{field}: {each.hint}" for field, each in fields.items()}
        bases = {"msgspec": ["msgspec.Struct"], "NamedTuple": [kind], "TypedDict": [kind]}.get(
            kind, []
        )
        if kind != "pydantic.dataclasses" and self.chance(0.2):
            hint, lines["a"] = f"{name}[{fields['a'].hint}]", "a: T"
            bases.append("Generic[T]")
        if kind == "msgspec":
            options = ["rename='upper'", "tag=True", "array_like=True", "omit_defaults=True"]
            bases += self.draw.sample(options, self.draw.randrange(3))
        decorator = "@attrs.define\n" if kind == "attrs" else ""
        decorator = f"@{kind}.dataclass\n" if kind.endswith("dataclasses") else decorator
        arguments = [f"{field}={each.value}" for field, each in fields.items()]
        special = {
            "attrs": ["_z: int = 0"],
            "dataclasses": ["z: int = dataclasses.field(default=0, compare=False)"],
            "pydantic.dataclasses": ["z: int = Field(0, exclude=True)", "z: int = Field(0, ge=0)"],
            "TypedDict": ["z: Annotated[int, Field(default=0, exclude=True)]"] * in_model,
        }.get(kind)
        if special and self.chance(0.4):
            line = self.draw.choice(special)
            lines["z"], fields[line.partition(":")[0]] = line, Typed("", "", equal)
            arguments.append(f"z={self.draw.choice('05')}")
        if (decorator or kind == "msgspec") and self.chance(0.15):
            lines["eq"] = "def __eq__(self, other): return True"
        self.define(f"{decorator}class {name}({', '.join(bases)}):", [*lines.values()])
        return Typed(hint, f"{name}({', '.join(arguments)})", self.by_fields(fields, kind))

    def model(self, depth: int, in_model: bool) -> Typed:
        if self.chance(0.1):
            return self.row()
        if self.chance(0.08):
            root, name = self.any(depth, True), self.name("Root")
            self.define(f"class {name}(RootModel):", [f"root: {root.hint}"])
            return Typed(name, f"{name}({root.value})", self.by_fields({"root": root}))
        is_forward, start = self.chance(0.25), len(self.classes)
        fields, name = self.fields(depth, True), self.name("Model")
        if is_forward:
            self.later[:0], self.classes[start:] = self.classes[start:], []
        lines = [
            f"{field}: {each.hint!r}" if is_forward else f"{field}: {each.hint}"
            for field, each in fields.items()
        ]
        arguments, then = [f"{field}={each.value}" for field, each in fields.items()], ""
        if self.chance(0.45):
            more, argument, then, checks = self.feature()
            lines, arguments, fields = lines + more, arguments + argument, fields | checks
        if self.chance(0.45):
            settings = self.draw.sample(SETTINGS, self.draw.randint(1, 2))
            lines.append("model_config = " + " | ".join(f"ConfigDict({s})" for s in settings))
        if self.chance(0.12):
            lines.append("def __eq__(self, other): return True")
        if self.chance(0.08):
            lines.append("def __init__(self, **data): super().__init__(**data)")
        base = "sqlmodel.SQLModel" if self.chance(0.08) else "BaseModel"
        self.define(f"class {name}({base}):", lines)
        value = f"{name}({', '.join(arguments)})"
        return Typed(
            name, f"(m := {value}, {then}, m)[-1]" if then else value, self.by_fields(fields)
        )

    def feature(self) -> tuple[list[str], list[str], str, dict[str, Typed]]:
        """Return a model's further lines and arguments, a change to it, and the fields to check."""
        n, z = self.draw.choice("055"), {"z": Typed("", "", equal)}
        strip = "_strip = pydantic.field_validator('z')(lambda v: v.strip())"
        halve = "_halve = pydantic.field_serializer('z')(lambda self, v: v // 2 * 2)"
        drop = "{k: v for k, v in then(self).items() if k != 'z'}"
        drop = f"_drop = pydantic.model_serializer(mode='wrap')(lambda self, then: {drop})"
        computed = ["@pydantic.computed_field", "def total(self) -> int: return 3"]
        crossed = ["z: int = Field(0, alias='y')", "y: int = Field(0, alias='x')"]
        private, path = {"_z": z["z"]}, "pydantic.AliasPath('p', 0)"
        return self.draw.choice(
            [
                (["z: int = Field(0, exclude=True)"], [f"z={n}"], "", z),
                (["z: int = Field(0, exclude_if=lambda v: v > 3)"], [f"z={n}"], "", z),
                (["z: int = Field(0, alias='Zed')"], [f"Zed={n}"], "", z),
                (["z: int = Field(0, serialization_alias='Zed')"], [f"z={n}"], "", z),
                ([f"z: int = Field(0, validation_alias={path})"], [f"p=[{n}]"], "", z),
                (crossed, [f"y={n}"], "", z),
                (["z: int = 0", halve], [f"z={n}"], "", z),
                (["z: int = 0", drop], [f"z={n}"], "", z),
                (["z: int = 0", *computed], [f"z={n}"], "", z),
                (["z: list[int] = []"], [], "m.z.append(1)", z),
                (["z: int = Field(default_factory=lambda: CLOCK[0])"], [], "", z),
                (["z: list = Field(default_factory=lambda: CLOCK[1:] * 2)"], [], "", z),
                (["z: str = ''", strip], [], "vars(m).update(z=' a ')", z),
                (["_z: int = 0"], [], f"m.__pydantic_private__.update(_z={n})", private),
            ]
        )  # fmt: skip

    def row(self) -> Typed:
        name, fields = self.name("Row"), {field: self.plain_leaf() for field in "ab"}
        lines = [
            "id: int = sqlmodel.Field(default=None, primary_key=True)",
            *(f"{f}: {t.hint} = sqlmodel.Field(sa_type=sqlmodel.JSON)" for f, t in fields.items()),
        ]
        self.classes.append(f"class Base{name}(sqlmodel.SQLModel, registry=registry()): pass")
        self.define(f"class {name}(Base{name}, table=True):", lines)
        arguments = ", ".join(f"{field}={each.value}" for field, each in fields.items())
        fields["id"] = Typed("", "", equal)
        return Typed(name, f"{name}({arguments})", self.by_fields(fields))

    def define(self, head: str, lines: list[str]) -> None:
        self.classes.append("\n    ".join([head, *lines]))

    @staticmethod
    def by_fields(fields: dict[str, Typed], kind: str = "") -> Matches:
        def get(record: Any, name: str) -> Any:
            return record.get(name) if kind == "TypedDict" else getattr(record, name)

        def matches(written: Any, read: Any) -> bool:
            is_alike = kind == "NamedTuple" or type(written) is type(read)  # as for `==`
            return is_alike and all(
                each.matches(get(written, name), get(read, name)) for name, each in fields.items()
            )

        return matches


class Case:
    """A type and its value. A view of the type is made first, as at a program's start."""

    def __init__(self, seed: int) -> None:
        draw = Random(seed)
        self.way = draw.choice(["view", "view", "once", "memoize", "memoize", *MACHINE_WAYS])
        is_msgpack = self.way in MACHINE_WAYS or draw.random() < 0.5
        self.seed, self.codec = seed, "msgpack" if is_msgpack else "json"
        while not self.generate(draw):  # the libraries reject many combinations
            pass

    def generate(self, draw: Random) -> bool:
        generator = Generator(draw, self.way, self.seed)
        typed = draw.choice([generator.any, generator.model, generator.record])(2, False)
        classes = "\n".join([*generator.classes, *generator.later, f"KIND = {typed.hint}"])
        self.source, self.matches = f"{classes}\nVALUE = {typed.value}", typed.matches
        self.is_comparable = generator.is_comparable
        self.module = sys.modules["generated_case"] = ModuleType("generated_case")
        names = vars(self.module)
        try:
            exec(COMPILED_PRELUDE, names)
            exec(classes, names)
            self.kind = names["KIND"]
            self.prepare()
            self.value = eval(typed.value, names)
            return True
        except Exception:
            return False

    def prepare(self) -> None:
        with contextlib.suppress(TypeError, RuntimeError):
            checked_codec(self.codec, self.kind)

    def advance_clock(self) -> None:
        self.module.CLOCK[:] = [2, 2]

    def round_trip(self, store: Any) -> list[Any]:
        """Return what each reader gets."""

        if self.way == "view":
            self.view(store)["k"] = self.value
            self.advance_clock()
            return [self.view(store)["k"]]
        if self.way == "once":
            return [store.once(f"{self.seed}/k", lambda: self.value, self.kind, codec=self.codec)]
        if self.way == "memoize":
            memoized = self.memoized(store, self.value)
            miss = memoized()
            self.advance_clock()
            hit, is_cached = memoized(), str(self.seed) in dengine.Cache(store)
            return [each for each in (miss, hit) if is_cached or each is not self.value]
        return self.through_machine()

    def memoized(self, store: Any, result: Any) -> Callable[[], Any]:
        def compute() -> Any:
            return result

        compute.__qualname__, compute.__annotations__ = f"compute{self.seed}", {"return": self.kind}
        return dengine.Cache(store, codec=self.codec).memoize(key=lambda: str(self.seed))(compute)

    def through_machine(self) -> list[Any]:
        def take(machine: Any, value: Any) -> None: ...

        if self.way == "result":
            query = dengine.query(lambda _: self.value)
            query.function.__annotations__ = {"return": self.kind}
            query.prepare()
            return [run_query(dengine.Machine(), query, ())]
        take.__annotations__ = {"value": self.kind}
        command, machine, loaded = dengine.command(take), dengine.Machine(), dengine.Machine()
        command.prepare()
        logged = command.encode([self.value], {})
        self.advance_clock()
        [machine.value] = command.decode(logged)
        if not self.is_comparable or any(each in self.source for each in ("TypeVar(", "Iterable")):
            return [machine.value]  # such a state may need a `save` of its own
        try:
            loaded.load(machine.save())
        except TypeError as error:
            raise AssertionError(f"the command succeeded, and then: {error}") from error
        return [machine.value, loaded.value]

    def view(self, store: Any) -> Any:
        return store.typed(f"{self.seed}/", self.kind, codec=self.codec)

    def is_right(self, read: Any) -> bool:
        try:
            return self.matches(self.value, read)
        except (AttributeError, TypeError, ValueError):  # it is of another type
            return False


def outcome(case: Case, store: Any) -> tuple[str, str]:
    """Return what has happened to a value, with the details. A capitalized outcome is a fault."""
    try:
        results = case.round_trip(store)
    except (dengine.errors.Error, TypeError, ValueError) as error:
        if case.way == "memoize":
            return "Raised", repr(error)
        return "Refused though equal" if is_equal_unchecked(case, store) else "refused", repr(error)
    except Exception as error:
        return "Raised", repr(error)
    if not results:
        return "Uncached though equal" if is_equal_unchecked(case, store) else "uncached", ""
    if all(map(case.is_right, results)):
        return "kept", repr(results)
    if case.way == "result" and is_plain_data(results[0]):  # which machines.md allows
        return "plain", repr(results)
    return "Changed", repr(results)


def is_equal_unchecked(case: Case, store: Any) -> bool:
    """Return whether a new copy of the case is read back equal if nothing is compared."""
    if "Iterable" in case.source:  # pydantic makes it an iterator, which no second reader sees
        return False
    with patch("dengine._values.losses.loss_in", lambda _: ""), ignoring(Exception):
        again = Case(case.seed)
        results = again.round_trip(store)
        return bool(results) and all(map(again.is_right, results))
    return False


def is_plain_data(value: Any) -> bool:
    if type(value) in (list, dict):
        return all(map(is_plain_data, value.values() if type(value) is dict else value))
    return value is None or type(value) in (str, int, float, bool, bytes, datetime)


def check(seeds: range, store: Any) -> tuple[Counter[str], list[str]]:
    """Return the number of each outcome, and a description of each fault."""
    counts, faults = Counter[str](), []
    with warnings.catch_warnings(action="ignore"):  # pydantic's, about deprecated settings
        for seed in seeds:
            found, details = outcome(case := Case(seed), store)
            counts[found] += 1
            if found[0].isupper():
                title = f"seed {seed}, {case.way}, {case.codec}: {found}"
                faults.append(f"{title}\n{case.source}\n{details}\n")
    return counts, faults


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("count", type=int)
    parser.add_argument("--from", dest="first", type=int, default=0)
    given = parser.parse_args()
    warnings.simplefilter("ignore")
    logging.getLogger("dengine").addHandler(logging.NullHandler())
    with tempfile.TemporaryDirectory() as where, dengine.open(where, strategy="MemFirst") as store:
        counts, faults = check(range(given.first, given.first + given.count), store)
    print(*sorted(faults, key=len)[:20], dict(counts), sep="\n")
    sys.exit(bool(faults))


COMPILED_PRELUDE = compile(PRELUDE, "prelude", "exec")

if __name__ == "__main__":
    main()

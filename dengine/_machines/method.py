"""A command or query: checks its signature, and converts its arguments and its result."""

from __future__ import annotations

import gc
import inspect
from collections import namedtuple
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from copy import deepcopy
from datetime import UTC
from functools import cached_property, partial
from typing import Any, TypeVar, get_type_hints

import msgspec

from dengine._machines import serialization, shapes, sources
from dengine._model.interrupts import ignoring, pass_interrupt
from dengine._model.types import Decode
from dengine._system.reasons import reason
from dengine._system.unpatched import DATE_TYPES, datetime
from dengine._values import losses, models, offsets, refusals
from dengine._values.decoders import decodable, decode_model, decoder_of, with_defaults
from dengine._values.differences import Part, are_equal, are_same, is_reliable
from dengine._values.records import (
    SCALARS,
    by_field,
    declares_paths,
    encode_model,
    field_names,
    field_types,
    is_model,
    is_untyped,
    types_in,
)
from dengine._values.unknown_fields import Merger, unknown_in
from dengine.errors import ConfigError, RequestError

T = TypeVar("T")
ENCODER = msgspec.msgpack.Encoder(enc_hook=encode_model)
DECODER = msgspec.msgpack.Decoder()
KINDS = (inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.POSITIONAL_OR_KEYWORD)
RESERVED = ("timeout", "consistency")  # reserved: every call accepts these
# An argument nested up to this many levels can always be saved. A deeper one is tested inside this
# many further levels, which stand for the state around it.
SHALLOW = 50
# In MessagePack, these are the bytes that cannot begin an array or a map.
NO_CONTAINERS = bytes([*range(0x80), *range(0xA0, 0xDC), *range(0xE0, 0x100)])
MASK = b"*" * 10  # what pydantic writes for a secret
check_plain = losses.checker(Any)
check_hidden = losses.checker(Any, is_declared_only=True)


class ChangedError(ValueError):
    """A result was copied with a change that only a caller who knows its class would notice."""

    def __init__(self, why: str, copy: object) -> None:
        super().__init__(why)
        self.plain = offsets.packed(copy)


class Method:
    """A command or query: its function, and the conversion of its arguments and result."""

    changes = True  # False for a query
    outdated = False  # True for an old version registered with `was`
    retired = False
    formerly: tuple[str, ...] = ()
    same_effect = ""  # see edits.py
    is_prepared = False

    def __init__(self, function: Callable[..., object], version: int = 1) -> None:
        self.function = function
        self.version = version
        self.older: dict[int, Method] = {}
        self.name = function.__name__
        self.__doc__ = function.__doc__
        self.lines = sources.lines_from(function)

    @cached_property
    def own_hash(self) -> str:
        return sources.function_hash(self.lines)

    def prepare(self) -> None:
        """Resolve the annotations and build the decoders. Raise ConfigError for a bad signature.

        This cannot happen at decoration time, when the module's names may not all exist yet.
        """
        if self.is_prepared:
            return
        parameters, hints = self.checked_signature()
        self.names = [each.name for each in parameters]
        self.defaults = {
            each.name: each.default for each in parameters if each.default is not each.empty
        }
        kinds = tuple(hints.get(name, Any) for name in self.names)
        self.takes = ", ".join(
            f"{name}: {getattr(kind, '__name__', kind)}"
            for name, kind in zip(self.names, kinds, strict=True)
        )
        self.prepare_arguments(kinds)
        self.prepare_result(hints.get("return", Any))
        for older in self.older.values():
            older.prepare()
        self.is_prepared = True

    def checked_signature(self) -> tuple[list[inspect.Parameter], dict[str, object]]:
        """Return the parameters after `self`, and the annotations. May raise ConfigError."""
        title = self.function.__qualname__
        inner = inspect.unwrap(self.function)
        if (
            inspect.iscoroutinefunction(inner)
            or inspect.isasyncgenfunction(inner)
            or (self.changes and inspect.isgeneratorfunction(self.function))
        ):
            raise ConfigError(f"{title} must be a regular method, not async or a generator")
        # The call of `signature` is covered too, because it evaluates annotations since 3.14.
        try:
            _, *parameters = inspect.signature(self.function).parameters.values()
            hints = get_type_hints(self.function)
        except NameError as error:
            raise ConfigError(
                f"an annotation of {title} cannot be resolved: {error}; import it at run time"
            ) from None
        for each in parameters:
            if each.kind not in KINDS:
                raise ConfigError(
                    f"{title} takes {each}; variadic and keyword-only parameters are not supported"
                )
            if each.name in RESERVED:
                raise ConfigError(
                    f"{title} has a parameter {each.name}, which is reserved for calls; rename it"
                )
        return parameters, hints

    def prepare_result(self, declared: object) -> None:
        self.decode_result: Decode | None = None  # None if results stay plain data
        if not any(declared is kind for kind in (Any, *SCALARS)):
            with suppress(TypeError):  # msgspec does not support the annotation
                kind = decodable(declared)
                self.decode_result = decoder_of(msgspec.msgpack, kind)
                self.check_result = losses.checker(kind)
                self.check_declared = losses.checker(kind, is_declared_only=True)
        if self.decode_result is not None:
            types = types_in(declared)
            # An initializer runs again when a result is decoded, and may alter it.
            self.reinitializes = any(map(has_initializer, types))
            self.has_records = any(field_names(t) for t in types if isinstance(t, type))
            self.returns_time = declared is DATE_TYPES["datetime"]
            self.result_kind = kind

    @cached_property
    def trusts_eq(self) -> bool:
        """Whether `==` compares all of a result. Ask after decoding, which resolves references."""
        return not self.has_records or is_reliable(self.result_kind)

    def prepare_arguments(self, declared: tuple[object, ...]) -> None:
        kinds = tuple(map(decodable, declared))
        self.kinds = tuple.__class_getitem__(kinds)
        self.exact = kinds if {*kinds} <= SCALARS else None  # these types need no trial decoding
        types = types_in(tuple.__class_getitem__(declared))
        self.models = [*filter(is_model, types)]
        self.fields = {*field_keys(msgspec.inspect.type_info(self.kinds), set())}
        self.fields |= {name for each in self.models for name in each.model_fields}
        positions = map(str, range(len(declared)))
        # The shape is announced to the other nodes.
        parts = shapes.class_fields(types) | shapes.allowed_values(declared, types)
        self.shape = sorted({*positions, *self.fields, *parts})
        self.is_strict = any(map(shapes.rejects_unknown_fields, types))
        self.has_model_defaults = any(
            not field.is_required() for each in self.models for field in each.model_fields.values()
        )
        self.is_untyped = any(map(is_untyped, declared))
        self.has_timestamps = any(map(offsets.may_have_datetimes, declared))
        logged = self.with_defaults(kinds) if self.defaults else self.kinds
        self.decode_arguments = decoder_of(msgspec.msgpack, logged)
        self.check_arguments = losses.checker(self.kinds)
        self.decode_logged = decoder_of(msgspec.msgpack, logged, models.decode_logged_model)
        if self.models:
            self.decode_logged = partial(models.decode_with_unset, self.decode_logged)
        has_mutable_default = not {*map(type, self.defaults.values())} <= SCALARS
        self.decode = self.decode_unshared if has_mutable_default else self.decode_logged

    def with_defaults(self, kinds: tuple[object, ...]) -> type:
        """Return a tuple type that also decodes calls logged before optional arguments existed."""
        fields = [f"a{position}" for position in range(len(kinds))]
        defaults = [*self.defaults.values()]
        kind: type = namedtuple("Arguments", fields, defaults=defaults)  # type: ignore[misc]
        kind.__annotations__ = dict(zip(fields, kinds, strict=True))
        return kind

    def decode_unshared(self, data: bytes) -> tuple[object, ...]:
        """Decode a logged call, copying the defaults that it uses, as the state may keep them."""
        return tuple(
            deepcopy(value) if value is self.defaults.get(name) else value
            for name, value in zip(self.names, self.decode_logged(data), strict=True)
        )

    def encode(
        self, args: Sequence[object], named: Mapping[str, object], unknown: Collection[str] = ()
    ) -> bytes:
        """Validate and encode a call's arguments. Raise RequestError if they are invalid.

        `unknown` lists the parts of `shape` that some member's program lacks. These must have their
        default values.
        """
        if named or len(args) != len(self.names):
            args = self.bind(args, named)
        try:
            if not unknown and tuple(map(type, args)) == self.exact:
                return ENCODER.encode(args)
            data, decoded = self.round_trip(args)
            self.check_arguments(tuple(args), decoded[:])
            if self.changes and len(data.translate(None, NO_CONTAINERS)) > SHALLOW:
                check_depth(data, decoded)
            if unknown:
                data = self.without(unknown, decoded)
            elif self.fields:
                # Fields that a dict omits are logged with their values, because a default such as
                # uuid4 would differ on each node.
                with ignoring(TypeError, OverflowError, ValueError):
                    if self.pack(decoded) != data:
                        complete, completed = self.round_trip(decoded)
                        data = complete if are_same(decoded, completed) else data
            if self.has_model_defaults:
                unset = {*models.unset_paths(tuple(args)), *models.unset_paths(decoded[:])}
                data = models.with_unset(data, unset)
        except (TypeError, OverflowError, ValueError, RecursionError) as error:
            pass_interrupt(error)
            raise self.refusal(error, args) from None
        return data

    def refusal(self, error: Exception, args: Sequence[object]) -> RequestError:
        why = reason(error)
        if part := refusals.unsupported_part(error, tuple(args), self.kinds, ENCODER.encode):
            why += f" - at `${part.path}`"
        if declares_paths(self.kinds):
            why += " (a state machine takes a path only in a pydantic model, so declare a str)"
        return self.argument_error(why)

    def round_trip(self, args: Sequence[object], to_send: bool = False) -> tuple[bytes, Any]:
        decoded = self.decode_arguments(data := self.pack(args, to_send))
        if self.has_timestamps and offsets.has_lost_offsets(tuple(args), data, decoded):
            decoded = self.decode_arguments(data := self.pack(offsets.with_offsets(args), to_send))
        return data, decoded

    def pack(self, args: Sequence[object], to_send: bool = False) -> bytes:
        encode = models.encode_sent if to_send else models.encode_logged
        return encode(args, self.decode_arguments) if self.models else ENCODER.encode(args)

    def for_node(
        self, args: Sequence[object], named: Mapping[str, object]
    ) -> tuple[Sequence[object], Mapping[str, object]]:
        """Validate the arguments of a call to another process, and make its models plain data."""
        data = self.encode(args, named)
        if not (self.models or self.has_timestamps):
            return args, named
        if self.has_model_defaults:
            data, _ = self.round_trip(self.bind(args, named), to_send=True)
        plain = dict(zip(self.names, DECODER.decode(data), strict=True))
        return [*plain.values()][: len(args)], {name: plain[name] for name in named}

    def fields_dropped_from(self, data: bytes) -> set[str]:
        """Return the fields of a logged call that this program's types lack, as Class.field."""
        # A validator may raise anything. That is ignored here, since the call itself reports it.
        with ignoring(Exception):
            merger = Merger("msgpack", ENCODER.encode, self.decode_logged)
            return merger.unknown_fields(models.split_unset(data)[0])
        return set()

    def without(self, unknown: Collection[str], decoded: Sequence[object]) -> bytes:
        """Encode the arguments for older programs. Raise ValueError if they would lose data.

        New fields are still logged unless those programs would reject them, as defaults can change.
        """
        known = [value for position, value in enumerate(decoded) if str(position) not in unknown]
        if shapes.has_unknown_value(known, unknown):
            raise ValueError("not all nodes run a program that has this enum or Literal value yet")
        data = DECODER.decode(complete := self.round_trip(known)[0])
        shapes.remove_class_fields(Part(data, tuple(known), hints=[self.kinds]), unknown)
        reduced = ENCODER.encode(shapes.stripped(data, unknown))
        with suppress(msgspec.ValidationError):
            restored = tuple(self.decode_arguments(reduced))
            # The encodings are compared too, because NaN is not equal to itself.
            if restored == tuple(decoded) or self.pack(restored) == self.pack(decoded):
                return reduced if self.is_strict else complete
        raise ValueError("not all nodes run a program that has the new arguments or fields yet")

    def from_json(self, args: Sequence[object], named: Mapping[str, object]) -> Sequence[object]:
        """Convert JSON arguments to the annotated types, such as bytes or dates.

        Raise RequestError if they are invalid.
        """
        if named or len(args) != len(self.names):
            args = self.bind(args, named)
        try:
            converted = with_defaults(
                tuple(msgspec.convert(args, self.kinds, str_keys=True, dec_hook=decode_model))
            )
            for _, name in unknown_in((converted, [*args])) if self.fields else ():
                raise ValueError(f"the annotated type has no field {name!s:.50}")
        except (TypeError, ValueError, RecursionError) as error:
            raise self.argument_error(reason(error)) from None
        return converted

    def result(self, value: object, checked: bool = True) -> Any:
        """Copy a result, converting it to the annotated type if possible. May raise TypeError.

        If `checked`, keep its offsets, and raise ValueError unless the copy is equal. That is a
        ChangedError unless it has lost a part, such as a secret.
        """
        if self.decode_result is None:
            return value if type(value) in SCALARS else plain(value, checked)
        if self.returns_time and type(value) is datetime and value.tzinfo is UTC:
            # A datetime in UTC needs no copy: it is immutable, and has no offset to lose.
            return value
        source = value
        data = ENCODER.encode(value)
        if 0xFF in data and checked and offsets.may_have_offsets(value, data):
            data = ENCODER.encode(source := offsets.with_offsets(value))
        try:
            copy = self.decode_result(data)
            if self.reinitializes and ENCODER.encode(copy) != data:
                undo_initializers(copy, builtins(source))
        except msgspec.ValidationError:
            return plain(value, checked)
        if checked and not (self.trusts_eq and are_equal(value, copy)):
            try:
                self.check_result(value, copy)
            except ValueError as error:
                if self.has_records or MASK in data:
                    self.check_declared(value, copy)
                raise ChangedError(str(error), copy) from None
        return copy

    def received(self, value: object) -> Any:
        """Convert a result that another process has checked and sent."""
        return self.result(value, checked=False)

    def argument_error(self, why: str) -> RequestError:
        until = (
            f" (version {self.version}, until all nodes have announced a newer one)"
            if self.outdated
            else ""
        )
        only = ", and leave out those of newer versions, even if they are None" * self.outdated
        return RequestError(
            f"invalid arguments for {self.name}({self.takes}){until}: {why}; pass "
            f"plain data of these types{only}"
        )

    def bind(self, args: Sequence[object], named: Mapping[str, object]) -> list[object]:
        """Return all arguments in positional order, with defaults filled in."""
        given = dict(zip(self.names, args, strict=False))
        values = {**self.defaults, **given, **named}
        if missing := [name for name in self.names if name not in values]:
            raise self.argument_error(f"{missing[0]} is missing")
        twice = given.keys() & named
        if twice or len(args) > len(self.names) or not named.keys() <= {*self.names}:
            raise self.argument_error("unexpected arguments")
        return [values[name] for name in self.names]


def methods_of(kind: type) -> dict[str, Method]:
    """Return a class's commands and queries by current and former name. May raise ConfigError."""
    found = {each: value for each in dir(kind) if isinstance(value := getattr(kind, each), Method)}
    logged: dict[str, Method] = {}  # the log identifies a command by its function's name
    for method in [*found.values()]:
        method.prepare()
        if (
            method.changes
            and logged.setdefault(method.name, method).function is not method.function
        ):
            raise ConfigError(
                f"{kind.__name__} has two commands whose functions are named {method.name}; "
                "give each its own __name__, for example with functools.wraps"
            )
        for name in method.formerly:
            if found.setdefault(name, method) is not method:
                raise ConfigError(
                    f"{kind.__name__}.{method.name} was formerly {name}, which is in "
                    "use; a former name cannot be reused"
                )
    return found


def field_keys(kind: object, seen: set[int]) -> Iterator[str]:
    """Yield the encoded names of the fields at any depth of a `msgspec.inspect` type."""
    if isinstance(kind, (tuple, msgspec.Struct)) and id(kind) not in seen:
        seen.add(id(kind))
        if isinstance(kind, msgspec.inspect.Field):
            yield kind.encode_name
        for part in kind if isinstance(kind, tuple) else msgspec.structs.astuple(kind):
            yield from field_keys(part, seen)


def check_depth(data: bytes, decoded: Sequence[object]) -> None:
    """Raise ValueError if a state that keeps these arguments would be too deep to be saved."""
    # Decoding raises TypeError for a map whose keys are not plain data.
    with suppress(TypeError):
        level = [DECODER.decode(data)]
        for _ in range(SHALLOW):
            if not (level := gc.get_referents(*level)):
                return
        nested: object = decoded[:]
        for _ in range(SHALLOW):
            nested = [nested]
        if not serialization.can_save(nested):
            raise ValueError("they are nested too deeply to be saved")


def builtins(value: object) -> object:
    """Convert the value to dicts, lists and scalars, or return it as is if its keys prevent it."""
    try:
        return DECODER.decode(ENCODER.encode(value))
    except TypeError:
        return value


def has_initializer(kind: object) -> bool:
    return hasattr(kind, "__post_init__") or hasattr(kind, "__attrs_post_init__") or is_model(kind)


def undo_initializers(value: object, data: object) -> None:
    """Restore the fields that initializers changed while `value` was decoded from plain `data`.

    Raise ValidationError for a change that cannot be undone, as in a set or a generic field.
    """
    if (names := field_names(type(value))) is not None:
        restore_fields(value, names, data)
    elif is_altered(value, data):
        raise msgspec.ValidationError
    elif isinstance(value, dict) and isinstance(data, dict):
        # A key that is not plain data differs from its plain form, but keeps its position.
        parts = map(data.get, value) if value.keys() <= data.keys() else data.values()
        for member, part in zip(value.values(), parts, strict=False):
            undo_initializers(member, part)
    elif isinstance(value, (list, tuple)) and isinstance(data, list):
        for member, part in zip(value, data, strict=False):
            undo_initializers(member, part)


def restore_fields(record: object, names: Sequence[str], data: object) -> None:
    """The part of `undo_initializers` for a record with these fields."""
    kind = type(record)
    now = by_field(kind, names, builtins(record))
    for name, part in by_field(kind, names, data).items():
        if name in now and now[name] == part:
            continue
        hint = field_types(kind).get(name, T)
        is_generic = isinstance(hint, TypeVar) or bool(getattr(hint, "__parameters__", None))
        if has_initializer(kind) and (not is_generic or type(part) in SCALARS):
            with suppress(TypeError, ValueError, AttributeError):
                original = msgspec.convert(part, hint, str_keys=True, dec_hook=decode_model)
                if isinstance(record, msgspec.Struct):
                    msgspec.structs.force_setattr(record, name, original)
                else:
                    object.__setattr__(record, name, original)
        undo_initializers(getattr(record, name, None), part)


def is_altered(value: object, data: object) -> bool:
    """Return whether a scalar, the length of a list, or the keys of a set or dict have changed."""
    if isinstance(value, (set, frozenset, dict)):
        return any(map(changes_when_decoded, value))
    if type(value) is type(data) is list:
        return len(value) != len(data)
    return type(value) is type(data) and type(data) in SCALARS and repr(value) != repr(data)


def changes_when_decoded(key: object) -> bool:
    if field_names(key.__class__) is None:
        return isinstance(key, (tuple, frozenset)) and any(map(changes_when_decoded, key))
    again = msgspec.convert(builtins(key), type(key), str_keys=True, dec_hook=decode_model)
    return bool(again != key and builtins(again) != builtins(key))


def plain(value: object, checked: bool = False) -> object:
    """Copy a result so that it shares nothing with the state. Raise as `Method.result` does."""
    if type(value) in SCALARS:
        return value
    data = ENCODER.encode(value)
    if 0xFF in data and checked and offsets.may_have_offsets(value, data):
        data = ENCODER.encode(offsets.with_offsets(value))
    copy = DECODER.decode(data)
    if checked and not are_equal(value, copy):
        try:
            check_plain(value, copy)
        except ValueError as error:
            if MASK in data:
                check_hidden(value, copy)
            raise ChangedError(str(error), copy) from None
    return copy

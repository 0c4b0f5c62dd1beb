"""Lists the globals and attributes that a piece of syntax mentions; uses.py resolves them."""

from __future__ import annotations

import ast
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import NamedTuple

Function = ast.FunctionDef | ast.AsyncFunctionDef
Comprehension = ast.ListComp | ast.SetComp | ast.DictComp | ast.GeneratorExp
MODIFIERS = {"add", "append", "extend", "insert", "register", "setdefault", "update"}
MODIFIERS |= {"clear", "discard", "pop", "remove", "reverse", "sort"}


class Kind(Enum):
    GLOBAL = auto()  # `name`; the detail is the attribute in which the statement puts its value
    TYPE = auto()  # `name` in an annotation by which values are decoded; detail as for GLOBAL
    HINT = auto()  # `name` in any other annotation; detail as for GLOBAL
    PART = auto()  # `name.detail`, of a global
    CALL = auto()  # `name(...)`; the detail is the number of positional arguments
    SELF = auto()  # the machine as a whole
    CLASS = auto()  # `cls`, in a class other than the machine's
    OWN = auto()  # `self.name`, of the machine
    VARIABLE = auto()  # `x.name`, where `x` is a parameter that may be the machine
    ATTRIBUTE = auto()  # any other `.name`


class Mention(NamedTuple):
    kind: Kind
    name: str
    detail: str = ""
    is_in_class_body: bool = False  # if so, the name may be that of another member


@dataclass(frozen=True)
class Mentions:
    """A place in the source."""

    is_method: bool = False  # the next function's first parameter is the instance or its class
    is_of_machine: bool = True  # the instance, if there is one, is the machine
    instance: str = "self"
    variables: frozenset[str] = frozenset()  # the local variables
    parameters: frozenset[str] = frozenset()
    target: str = ""  # the attribute that the statement assigns to
    is_in_function: bool = False

    def of(self, nodes: Iterable[ast.AST | None]) -> list[Mention]:
        return [each for node in nodes if node is not None for each in self.of_node(node)]

    def of_node(self, node: ast.AST) -> Iterator[Mention]:
        if isinstance(node, Function | ast.Lambda):
            yield from self.of_function(node, getattr(node, "decorator_list", []))
        elif isinstance(node, Comprehension):
            bound = bound_in(each.target for each in node.generators)
            yield from self.of([node.generators[0].iter])
            yield from replace(self, variables=self.variables | bound).of(
                ast.iter_child_nodes(node)
            )
        elif isinstance(node, ast.Assign):
            yield from replace(self, target=attribute_in(node.targets[0])).of([node.value])
            yield from self.of(node.targets)
        elif isinstance(node, ast.AnnAssign):
            target = attribute_in(node.target)
            yield from replace(self, target=target).of([node.value, node.target])
            yield from self.of_annotation(node.annotation, target, is_decoded=False)
        elif isinstance(node, ast.Attribute):
            yield from self.of_attribute(node.value, node.attr)
        elif isinstance(node, ast.Call):
            yield from self.of_call(node)
        elif isinstance(node, ast.Name):
            yield from self.of_name(node)
        else:
            yield from self.of(ast.iter_child_nodes(node))
            yield from (Mention(Kind.ATTRIBUTE, each) for each in getattr(node, "kwd_attrs", ()))

    def of_function(
        self, node: Function | ast.Lambda, decorators: Sequence[ast.expr]
    ) -> list[Mention]:
        given = node.args
        every = (*given.posonlyargs, *given.args, given.vararg, *given.kwonlyargs, given.kwarg)
        names = [each.arg for each in every if each]
        body = node.body if isinstance(node.body, list) else [node.body]
        shared = (each for part in body for each in ast.walk(part) if isinstance(each, ast.Global))
        local = {*names, *bound_in(body)}.difference(*(each.names for each in shared))
        has_instance = self.is_method and "staticmethod" not in map(last_name, decorators)
        inside = replace(
            self,
            is_method=False,
            instance=names[0] if has_instance and names else self.instance,
            variables=self.variables | local,
            parameters=self.parameters | {*names},
            is_in_function=True,
        )
        found = self.of([*decorators, *given.defaults, *given.kw_defaults]) + inside.of(body)
        for each in filter(None, every):
            found += self.of_annotation(each.annotation, each.arg, is_decoded=False)
        return found

    def of_annotation(
        self, node: ast.expr | None, target: str = "", is_decoded: bool = True
    ) -> list[Mention]:
        found = []
        for each in ast.walk(node) if node else ():
            if isinstance(each, ast.Name):
                found.append(Mention(Kind.TYPE if is_decoded else Kind.HINT, each.id, target, True))
            elif isinstance(each, ast.Attribute) and is_decoded:
                found += self.of([each])
            elif isinstance(each, ast.Constant) and str(each.value)[:1].isidentifier():
                # A string in an annotation may be a forward reference, or just text.
                with suppress(SyntaxError, ValueError):
                    if not isinstance(inner := parsed(str(each.value)), ast.Constant):
                        found += self.of_annotation(inner, target, is_decoded)
        return found

    def of_name(self, node: ast.Name) -> Iterator[Mention]:
        if node.id == self.instance and self.is_of_machine:
            yield Mention(Kind.SELF, "")
        elif node.id == self.instance == "cls":
            yield Mention(Kind.CLASS, "")
        elif node.id not in self.variables and isinstance(node.ctx, ast.Load):
            yield Mention(Kind.GLOBAL, node.id, self.target, not self.is_in_function)

    def of_attribute(self, value: ast.expr, name: str) -> Iterator[Mention]:
        if self.is_instance(value):
            yield Mention(Kind.OWN if self.is_of_machine else Kind.ATTRIBUTE, name)
        elif not isinstance(value, ast.Name):
            yield Mention(Kind.ATTRIBUTE, name)
            yield from self.of_node(value)
        elif value.id in self.variables:
            yield Mention(Kind.VARIABLE if value.id in self.parameters else Kind.ATTRIBUTE, name)
        else:
            yield Mention(Kind.PART, value.id, name, not self.is_in_function)
            yield Mention(Kind.HINT, value.id, self.target)
            yield Mention(Kind.ATTRIBUTE, name)

    def of_call(self, node: ast.Call) -> Iterator[Mention]:
        called, args = node.func, node.args
        if isinstance(called, ast.Name) and called.id not in self.variables:
            if called.id in ("getattr", "hasattr", "setattr") and len(args) > 1:
                yield from self.of_attribute(args[0], pattern_of(args[1]))
                yield from self.of(args[1:])
                return
            yield Mention(Kind.CALL, called.id, str(len(args)))
        place = self
        if isinstance(called, ast.Attribute) and called.attr in MODIFIERS:
            place = replace(self, target=attribute_in(called.value))
        yield from self.of([called]) + place.of([*args, *node.keywords])

    def is_instance(self, node: ast.expr) -> bool:
        """Return whether this is `self`, or a way to its class."""
        if isinstance(node, ast.Attribute):
            return node.attr == "__class__" and self.is_instance(node.value)
        if isinstance(node, ast.Call):
            is_type = last_name(node) == "type" and any(map(self.is_instance, node.args))
            return is_type or last_name(node) == "super"
        return isinstance(node, ast.Name) and node.id == self.instance


def bound_in(nodes: Iterable[ast.AST]) -> set[str]:
    """Return the names that these nodes bind in their own scope."""
    found = set()
    for node in nodes:
        if isinstance(node, Function | ast.ClassDef):
            found.add(node.name)
        elif isinstance(node, ast.Name) and not isinstance(node.ctx, ast.Load):
            found.add(node.id)
        elif isinstance(node, ast.alias):
            found.add(node.asname or node.name.partition(".")[0])
        elif not isinstance(node, ast.Lambda | ast.comprehension):
            found |= bound_in(ast.iter_child_nodes(node))
            if isinstance(node, ast.ExceptHandler | ast.MatchAs | ast.MatchStar) and node.name:
                found.add(node.name)
    return found


def modified_in(statement: ast.stmt, functions: Mapping[str, Function]) -> set[str]:
    """Return the globals that a module's statement changes, also through one of these functions."""
    parts: list[ast.AST] = [*getattr(statement, "decorator_list", [statement])]
    calls = [each for part in parts for each in ast.walk(part) if isinstance(each, ast.Call)]
    found = changed_in(parts)
    found |= {root_of(each) for each in parts if last_name(each) == "register"}
    for name in {*map(last_name, (*parts, *calls))} & functions.keys():
        function = functions[name]
        given = {each.arg for each in ast.walk(function) if isinstance(each, ast.arg)}
        found |= changed_in([function]) - bound_in(function.body) - given
        found.update(*(each.names for each in ast.walk(function) if isinstance(each, ast.Global)))
    return found


def changed_in(parts: Iterable[ast.AST]) -> set[str]:
    found = set()
    for node in (each for part in parts for each in ast.walk(part)):
        if isinstance(node, ast.Attribute | ast.Subscript) and not isinstance(node.ctx, ast.Load):
            found.add(root_of(node))
        elif isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute):
            found |= {root_of(node)} if node.func.attr in MODIFIERS else set()
    return found


def root_of(node: ast.AST) -> str:
    """Return the `a` of `a.b[c].d()`."""
    while isinstance(node, ast.Attribute | ast.Subscript | ast.Call):
        node = node.func if isinstance(node, ast.Call) else node.value
    return getattr(node, "id", "")


def last_name(node: ast.AST) -> str:
    """Return the `b` of `b`, `a.b`, `a.b()` or `a.b[c]`."""
    while isinstance(node, ast.Call | ast.Subscript):
        node = node.func if isinstance(node, ast.Call) else node.value
    return getattr(node, "attr", "") or getattr(node, "id", "")


def attribute_in(target: ast.expr) -> str:
    """Return the `b` of `a.b` or `a.b[c]`."""
    while isinstance(target, ast.Subscript):
        target = target.value
    return getattr(target, "attr", "")


def pattern_of(name: ast.expr) -> str:
    """Return a name that is given to `getattr`, with * for the part that is computed."""
    if isinstance(name, ast.Constant):
        return str(name.value)
    parts = name.values if isinstance(name, ast.JoinedStr) else [getattr(name, "left", None)]
    first = next((each for each in parts if getattr(each, "value", None) != ""), None)
    return str(first.value).partition("%")[0] + "*" if isinstance(first, ast.Constant) else "*"


def parsed(text: str) -> ast.expr:
    return ast.parse(text, mode="eval").body

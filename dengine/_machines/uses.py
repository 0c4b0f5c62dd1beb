"""Finds the definitions that a command uses, directly or not, in its machine's modules.

It reads the source as it was imported, and runs nothing. A global is found by its name. The class
of an object is not known, so `x.name` means that member of each class that commands or the initial
state can reach. Other modules are not followed.

The result names each definition apart from its place, so that code can be moved and classes added.
Those names are compared between releases (see edits.py), and must not change:

    NAME          a global, or what making an instance of that class runs
    CLASS.NAME    a member or a field of a class; CLASS.NAME= is the field's default
    CLASS.NAME<   whether that class overrides a member of its bases
    CLASS<>       the names of its operators, such as __lt__, which Python calls if they exist
    NAME[]        all members of an enum, fields of a record or entries of a registry, in order
    CLASS(2)      the fields that take the first 2 positional arguments
    self.NAME     a member of the machine's class or of its bases
    @             the command's decorators
"""

from __future__ import annotations

import ast
import builtins
import inspect
import weakref
from collections import defaultdict
from collections.abc import Iterable, Iterator, MutableMapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import NamedTuple

from dengine._machines import sources
from dengine._machines.mentions import Kind, Mention, Mentions, bound_in, last_name, modified_in
from dengine._machines.method import Method, methods_of

FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)
MARKS = {"command", "query", "was"}  # dengine's decorators
MARK_OPTIONS = {"version", "formerly", "retired", "same_effect"}
CONSTRUCTION = {"__init__", "__new__", "__post_init__", "__attrs_post_init__", "__init_subclass__"}
CONSTRUCTION |= {"model_post_init", "model_config", "Config", "_missing_"}
# These only repeat what the fields declare.
DECLARATIONS = {"__slots__", "__match_args__", "__doc__"}
RECORDS = {"BaseModel", "NamedTuple", "SQLModel", "Struct", "dataclass", "define", "frozen"}
# These look at every field of a record, and those at every entry of a dict.
DUMPS = {"asdict", "astuple", "vars", "to_builtins", "model_dump", "model_dump_json"}
DUMPS |= {"_asdict", "__dict__", "model_fields"}
LISTINGS = {"items", "keys", "values", "__members__"}
SELF = "self"


@dataclass(eq=False)
class Definition:
    """A statement, or the part of a class that counts under one name."""

    name: str
    module: str
    code: object  # its outline
    mentions: list[Mention]
    owner: Class | None = None
    is_marked: bool = False  # it is a command or a query


@dataclass(eq=False)
class Class:
    name: str  # SELF for the machine's classes
    module: str
    bases: list[str]
    is_enum: bool = False
    is_record: bool = False  # each instance has its own value for each field
    construction: list[Definition] = field(default_factory=list)
    fields: list[Definition] = field(default_factory=list)
    defaults: list[Definition] = field(default_factory=list)
    operators: list[Definition] = field(default_factory=list)  # such as __lt__
    members: dict[str, list[Definition]] = field(default_factory=lambda: defaultdict(list))


class Statement(NamedTuple):
    node: ast.stmt
    conditions: list[ast.AST]  # the headers of the `if`, `for` and `with` blocks around it


used: MutableMapping[type, MutableMapping[Method, dict[str, str]]] = weakref.WeakKeyDictionary()


def used_by(kind: type, method: Method) -> dict[str, str]:
    """Return, by name, the hash of each definition that a command of this class uses."""
    if kind not in used:
        found: MutableMapping[Method, dict[str, str]] = weakref.WeakKeyDictionary()
        with suppress(*sources.UNPARSABLE):
            program = Program(kind)
            found.update({each: program.hashes(each) for each in program.commands})
        # The result is published only when complete, since another thread may ask meanwhile.
        used[kind] = found
    return used[kind].get(method, {})


class Program:
    """The definitions in the modules of a machine's classes."""

    def __init__(self, kind: type) -> None:
        self.globals: dict[tuple[str, str], list[Definition]] = defaultdict(list)  # by module, name
        self.classes: dict[tuple[str, str], list[Class]] = defaultdict(list)
        # These are the names that decorators have registered in a global, by module and global.
        self.registered: dict[tuple[str, str], list[str]] = defaultdict(list)
        self.keyed: set[tuple[str, str]] = set()  # the globals that are written as a dict
        self.machine: list[Class] = []
        self.order: dict[Definition, int] = {}
        self.summaries: dict[tuple[str, str, str], Definition] = {}  # see `summary`
        self.marks = {*MARKS}
        self.bases = {(each.__module__, each.__name__) for each in kind.__mro__}
        own = [each for each in kind.__mro__ if sources.modules.get(each)]
        for module, source in {each.__module__: sources.modules[each] for each in own}.items():
            paths = [each.__qualname__.split(".") for each in own if each.__module__ == module]
            self.add_module(module, [*statements(ast.parse(source).body, [], paths)])

        self.live: set[Class] = set()  # the classes whose instances a command may meet
        # These are the same classes, by the attribute that their instances are put in.
        self.held: dict[str, set[Class]] = defaultdict(set)
        self.is_passed = False  # the machine is given to other code, which may use its members
        self.commands: dict[Method, Definition] = {}
        for method in methods_of(kind).values():
            for each in (method, *method.older.values()) if method.changes else ():
                if function := sources.function_in(each.lines):
                    self.commands[each] = self.root(kind, each, function)
        roots = [each for name in ("__init__", "load") for each in members(self.machine, name)]
        while self.widen(self.reach([*roots, *self.commands.values()])):
            pass

    def hashes(self, command: Method) -> dict[str, str]:
        code = defaultdict(list)
        # The definitions come in source order, which decides a global's value.
        for each in self.reach([self.commands[command]]):
            code[each.name].append(ascii(each.code))
        return {name: sources.syntax_hash(found) for name, found in code.items()}

    # ------------------------------------------------------------------------- reading the source
    def add_module(self, module: str, found: list[Statement]) -> None:
        functions = {node.name: node for node, _ in found if isinstance(node, FUNCTIONS)}
        defined = {name for node, _ in found if not is_import(node) for name in bound_in([node])}
        for statement in found:
            node = statement.node
            if isinstance(node, (ast.Import, ast.ImportFrom)):
                for each in (alias for alias in node.names if alias.asname):
                    self.marks |= {str(each.asname)} if each.name in MARKS else set()
                    alias = self.add(str(each.asname), module, each.name.rpartition(".")[2])
                    self.globals[module, alias.name].append(alias)
                continue
            bound = bound_in([node, *statement.conditions])
            modified = modified_in(node, functions) & defined
            if isinstance(node, ast.ClassDef):
                self.classes[module, node.name].append(self.add_class(module, node))
            elif patched := self.patched_by(module, node):
                self.add_member(*patched, statement)
            elif not isinstance(node, ast.AnnAssign) or node.value:
                for name in sorted(bound if isinstance(node, FUNCTIONS) else bound | modified):
                    self.globals[module, name].append(self.define(name, module, statement))
                    if isinstance(getattr(node, "value", None), ast.Dict):
                        self.keyed.add((module, name))
            # A decorator may register the definition in a global that it modifies.
            if isinstance(node, (*FUNCTIONS, ast.ClassDef)):
                for name in modified:
                    link = self.add(f"{name}[{node.name}]", module, None)
                    link.mentions.append(Mention(Kind.GLOBAL, node.name))
                    self.globals[module, name].append(link)
                    self.registered[module, name].append(node.name)

    def patched_by(self, module: str, node: ast.stmt) -> tuple[Class, str] | None:
        """Return the class and the member of a statement such as `Account.RATE = 5`."""
        match node:
            case ast.Assign([ast.Attribute(ast.Name(name), member)]):
                if found := self.classes.get((module, name)):
                    return found[-1], member
        return None

    def add_class(self, module: str, node: ast.ClassDef) -> Class:
        name = node.name
        is_machine = (module, name) in self.bases
        made = Class(SELF if is_machine else name, module, [*map(last_name, node.bases)])
        header = [*node.decorator_list, *node.bases, *node.keywords]
        made.construction.append(self.add(name, module, sources.outline(header), header, made))
        if is_machine:
            self.machine.append(made)
            made.construction.clear()
        bases = [each for base in made.bases for each in self.classes.get((module, base), ())]
        made.is_enum = any(each.endswith(("Enum", "Flag")) for each in made.bases)
        made.is_record = not RECORDS.isdisjoint(map(last_name, header))
        made.is_enum |= any(each.is_enum for each in bases)
        made.is_record |= any(each.is_record for each in bases)
        for statement in statements(node.body, [], []):
            for member in sorted(bound_in([statement.node]) - DECLARATIONS):
                self.add_member(made, member, statement)
        return made

    def add_member(self, owner: Class, member: str, statement: Statement) -> None:
        node, name, module = statement.node, f"{owner.name}.{member}", owner.module
        value = getattr(node, "value", None)
        if owner.name != SELF and (member in CONSTRUCTION or is_validator(node)):
            owner.construction.append(self.define(owner.name, module, statement, owner))
            owner.members[member].append(owner.construction[-1])
            return
        is_field = False
        if isinstance(node, ast.AnnAssign):
            is_field = owner.name != SELF and "ClassVar" not in ast.unparse(node.annotation)
            hint = sources.outline(node.annotation)
            declared = self.add(name if is_field else f"{name}:", module, hint, owner=owner)
            declared.mentions += Mentions().of_annotation(node.annotation, member)
            owner.fields += [declared] * is_field
            if value is None:
                return
        defined = self.define(name + "=" * is_field, module, statement, owner)
        if not (is_field and owner.is_record):
            owner.members[member].append(defined)
        if isinstance(node, FUNCTIONS):
            is_operator = member.startswith("__") and member.endswith("__")
            owner.operators += [defined] * (is_operator and member not in CONSTRUCTION)
        elif owner.is_enum:
            if value is not None and last_name(value) == "auto":
                defined.code = len(owner.fields)
            owner.fields.append(defined)
        elif is_field or isinstance(value, ast.Call):
            # A call such as attrs.field() declares a default too.
            owner.defaults.append(defined)

    def define(
        self, name: str, module: str, statement: Statement, owner: Class | None = None
    ) -> Definition:
        node, conditions = statement
        nodes: list[object] = [node]
        without: tuple[str, ...] = ("annotation", "returns")
        decorators: list[ast.expr] = []
        if isinstance(node, FUNCTIONS):
            decorators = self.decorators(node)
            nodes = [decorators, node.args, node.body]
            # Annotations count for a decorated function, because a decorator may read them.
            without = ("returns",) if decorators else without
        elif isinstance(node, ast.AnnAssign) or is_simple_assignment(node):
            nodes = [node.value]  # type: ignore[attr-defined]
        made = self.add(name, module, sources.outline([conditions, nodes], without), owner=owner)
        is_method = owner is not None and isinstance(node, FUNCTIONS)
        mentions = Mentions(is_method, is_of_machine=owner is None or owner.name == SELF)
        made.mentions += mentions.of([*conditions, node])
        made.is_marked = isinstance(node, FUNCTIONS) and decorators != node.decorator_list
        return made

    def add(
        self,
        name: str,
        module: str,
        code: object,
        nodes: Sequence[ast.AST] = (),
        owner: Class | None = None,
    ) -> Definition:
        made = Definition(name, module, code, Mentions().of(nodes), owner)
        self.order[made] = len(self.order)
        return made

    def decorators(self, function: ast.FunctionDef | ast.AsyncFunctionDef) -> list[ast.expr]:
        """Return the decorators that are not dengine's."""
        return [
            each
            for each in function.decorator_list
            if last_name(each) not in self.marks
            and not any(option.arg in MARK_OPTIONS for option in getattr(each, "keywords", ()))
        ]

    def root(self, kind: type, method: Method, function: ast.FunctionDef) -> Definition:
        """Return a definition that mentions what the command does, but lacks its body."""
        inner = inspect.unwrap(method.function)
        decorators = self.decorators(function)
        root = Definition(
            "@", inner.__globals__.get("__name__", ""), sources.outline(decorators), []
        )
        root.mentions += Mentions(is_method=True).of_function(function, decorators)
        for each in (*function.args.posonlyargs, *function.args.args):
            root.mentions += Mentions().of_annotation(each.annotation, is_decoded=True)
        root.owner = next(iter(self.machine), None)
        # The function is a wrapper that hides the method, so the method is mentioned by name.
        if inner.__closure__ and not hasattr(kind, inner.__name__):
            names = [name for name, each in methods_of(kind).items() if each is method]
            root.mentions += [Mention(Kind.OWN, name) for name in names]
        return root

    # ------------------------------------------------------------------------- following mentions
    def reach(self, roots: list[Definition]) -> list[Definition]:
        """Return the roots and all that they use, in the order of the source."""
        found, waiting = {*roots}, [*roots]
        while waiting:
            user = waiting.pop()
            for mention in user.mentions:
                new = {*self.meanings(mention, user)} - found
                found |= new
                waiting += new
        return sorted(found, key=self.rank)

    def rank(self, definition: Definition) -> tuple[int, str]:
        """Summaries have no place in the source, and are made in no fixed order."""
        place = self.order.get(definition, -1)
        return place, ascii(definition.code) if place < 0 else ""

    def widen(self, reached: list[Definition]) -> bool:
        """Note the objects that these definitions make or declare. Return whether any is new."""
        before = len(self.live), self.is_passed, sum(map(len, self.held.values()))
        for user in reached:
            for mention in user.mentions:
                self.is_passed |= mention.kind is Kind.SELF
                if mention.kind in (Kind.GLOBAL, Kind.TYPE, Kind.HINT):
                    classes = self.classes_named(user.module, mention.name)
                    classes = [each for each in classes if each.name != SELF]
                    self.live.update(classes)
                    if mention.detail:
                        self.held[mention.detail].update(classes)
        return before != (len(self.live), self.is_passed, sum(map(len, self.held.values())))

    def meanings(self, mention: Mention, user: Definition) -> Iterator[Definition]:
        """Yield the definitions that a mention may refer to."""
        kind, name = mention.kind, mention.name
        yield from self.additions(mention, user.module)
        if kind in (Kind.GLOBAL, Kind.TYPE, Kind.PART, Kind.CALL):
            yield from self.global_meanings(mention, user)
        elif kind is Kind.SELF:
            yield from (each for owner in self.machine for each in owner.operators)
        elif kind is Kind.CLASS and user.owner is not None:
            yield from self.global_meanings(Mention(Kind.GLOBAL, user.owner.name), user)
        elif kind in (Kind.OWN, Kind.VARIABLE, Kind.ATTRIBUTE):
            if kind is not Kind.OWN:
                yield from members(self.live, name)
            if kind is Kind.OWN or self.is_passed:
                # `self.accounts.get` and a computed name do not mean a query that is named `get`.
                may_be_marked = kind is not Kind.ATTRIBUTE and name != "*"
                found = members(self.machine, name)
                yield from (each for each in found if may_be_marked or not each.is_marked)
            yield from (each for owner in self.held.get(name, ()) for each in owner.operators)

    def additions(self, mention: Mention, module: str) -> Iterator[Definition]:
        """Yield what changes if something is added that the mention would then mean too.

        An addition is otherwise no edit, since only the names that both programs have count.
        """
        kind, name = mention.kind, mention.name
        is_whole = kind is Kind.GLOBAL or (kind is Kind.PART and mention.detail in LISTINGS)
        if is_whole:
            if name in vars(builtins) and not self.is_defined(module, name):
                yield from self.summary(name, module, None)  # the module may come to define it
            # A dict is mostly used by key, and then a new entry changes no other.
            is_listed = kind is Kind.PART or (module, name) not in self.keyed
            if is_listed and (module, name) in self.registered:
                yield from self.summary(f"{name}[]", module, self.registered[module, name])
            for each in self.classes_named(module, name):
                yield from self.fields_of(each) if each.is_enum else ()
        if kind in (Kind.GLOBAL, Kind.TYPE):
            for each in self.classes_named(module, name):
                if each.name != SELF:
                    operators = sorted({one.name for one in each.operators})
                    yield from self.summary(f"{each.name}<>", each.module, operators)
        is_dump = kind in (Kind.GLOBAL, Kind.VARIABLE, Kind.ATTRIBUTE) and name in DUMPS
        # Any attribute may be named `fields`, so only a global or a part of one counts.
        is_dump |= (kind, name) == (Kind.GLOBAL, "fields")
        if is_dump or (kind, mention.detail) == (Kind.PART, "fields"):
            for each in self.live:
                yield from self.fields_of(each) if each.is_record else ()
        if kind in (Kind.VARIABLE, Kind.ATTRIBUTE):
            for each in self.live:
                bases = self.classes_named(each.module, each.name)
                if any(name in base.members for base in bases if base is not each):
                    overrides = name in each.members
                    yield from self.summary(f"{each.name}.{name}<", each.module, overrides)

    def is_defined(self, module: str, name: str) -> bool:
        return (module, name) in self.globals or (module, name) in self.classes

    def fields_of(self, owner: Class) -> list[Definition]:
        return self.summary(f"{owner.name}[]", owner.module, [each.name for each in owner.fields])

    def global_meanings(self, mention: Mention, user: Definition) -> Iterator[Definition]:
        kind, name = mention.kind, mention.name
        if user.owner is not None and mention.is_in_class_body and name in user.owner.members:
            yield from user.owner.members[name]
            return
        yield from self.globals.get((user.module, name), ())
        classes = self.classes_named(user.module, name)
        if kind is Kind.PART:
            yield from members(classes, mention.detail)
            for each in classes:
                yield from each.construction if each.is_enum else ()
                yield from (
                    one for one in each.defaults if one.name.endswith(f".{mention.detail}=")
                )
        elif kind is Kind.CALL:
            fields = [each.name for owner in reversed(classes) for each in owner.fields]
            if order := [each.rpartition(".")[2] for each in fields[: int(mention.detail)]]:
                yield from self.summary(f"{name}({mention.detail})", user.module, order)
        else:
            for each in (owner for owner in classes if owner.name != SELF):
                yield from (*each.construction, *each.fields, *each.operators)
                # Decoding needs no defaults, because the log has a value for every field.
                yield from each.defaults if kind is Kind.GLOBAL else ()

    def summary(self, name: str, module: str, code: object) -> list[Definition]:
        """Return a definition that stands for no statement, and make it on its first use."""
        key = module, name, ascii(code)
        return [self.summaries.setdefault(key, Definition(name, module, code, []))]

    def classes_named(self, module: str, name: str) -> list[Class]:
        """Return the classes of this name, followed by their bases."""
        found = [*self.classes.get((module, name), ())]
        for each in found:
            bases = (base for name in each.bases for base in self.classes.get((module, name), ()))
            found += [base for base in bases if base not in found]
        return found


def members(classes: Iterable[Class], name: str) -> Iterator[Definition]:
    """Yield the members of this name. A final * stands for the rest of a computed name."""
    for owner in classes:
        if name.endswith("*"):
            for member, found in owner.members.items():
                if member.startswith(name[:-1]) and member not in {*CONSTRUCTION, "save", "load"}:
                    yield from found
        else:
            yield from owner.members.get(name, ())


def statements(
    body: Sequence[ast.AST], conditions: list[ast.AST], paths: list[list[str]]
) -> Iterator[Statement]:
    """Yield the simple statements and definitions of a scope, and of the scopes on `paths`."""
    for node in body:
        if isinstance(node, (*FUNCTIONS, ast.ClassDef)):
            yield Statement(node, conditions)
            if any(node.name in path[:-1] for path in paths):
                yield from statements(node.body, [], paths)
        elif isinstance(node, ast.If) and ast.unparse(node.test) == "__name__ == '__main__'":
            continue
        elif isinstance(node, ast.stmt) and {"body", "cases"}.isdisjoint(node._fields):
            yield Statement(node, conditions)
        else:
            blocks = (ast.stmt, ast.ExceptHandler, ast.match_case)
            parts = [*ast.iter_child_nodes(node)]
            header = [each for each in parts if not isinstance(each, blocks)]
            inner = [each for each in parts if isinstance(each, blocks)]
            yield from statements(inner, [*conditions, *header], paths)


def is_import(node: ast.stmt) -> bool:
    return isinstance(node, (ast.Import, ast.ImportFrom))


def is_simple_assignment(node: ast.stmt) -> bool:
    return isinstance(node, ast.Assign) and all(isinstance(each, ast.Name) for each in node.targets)


def is_validator(node: ast.stmt) -> bool:
    """Return whether pydantic or attrs calls this method when it makes an instance."""
    names = map(last_name, getattr(node, "decorator_list", ()))
    return any(each.endswith("validator") or each == "default" for each in names)

"""Code hygiene checks: import layers, size limits, error contracts and banned words.

Every exemption is listed here with its reason, and an unused exemption fails the test.
"""

import ast
import graphlib
import io
import re
import tokenize
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
CORE = ROOT / "dengine" / "_core"

# The packages of the core, lowest layer first. Each may import only from earlier ones.
CORE_LAYERS = [
    "base",
    "raft",
    "disk",
    "store",
    "snapshot",
    "node",
    "http",
    "calls",
    "shared",
    "inspect",
]
# The packages of dengine. Each may import only from the lines above its own.
LAYERS = """
    _pyinstaller errors version
    _model _system
    _core config
    _digest
    _fsck _machines _recipes _security
    _node cache typed
    _api
    _local
    _shared
    _server client
    engine store
    _connect
    __init__ deploy
    cli contrib
    __main__
"""
HEIGHT = {
    name: height for height, line in enumerate(LAYERS.strip().splitlines()) for name in line.split()
}

FUNCTION, COLUMNS = 70, 100
LONG_FUNCTIONS: dict[str, str] = {}

PYTHON = sorted(
    p for d in ("dengine", "tests", "benchmarks", "examples") for p in (ROOT / d).rglob("*.py")
)
CYTHON = sorted(
    p
    for d in ("dengine", "tests")
    for suffix in ("*.pyx", "*.pxd")
    for p in (ROOT / d).rglob(suffix)
)
STUBS = sorted(CORE.rglob("*.pyi"))


def name_of(path: Path) -> str:
    return str(path.relative_to(ROOT))


def module_of(path: Path) -> str:
    """Return the module name relative to dengine, such as `_server.http.health`."""
    parts = list(path.relative_to(ROOT / "dengine").with_suffix("").parts)
    if parts[-1] == "__init__" and len(parts) > 1:
        parts.pop()
    return ".".join(parts)


@cache
def nodes_of(path: Path) -> list[ast.AST]:
    """Return the syntax tree nodes that the checks in this file need."""
    return [
        node
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, (ast.stmt, ast.ExceptHandler, ast.Call))
    ]


def imported_by_python(path: Path) -> Iterator[str]:
    for node in nodes_of(path):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            assert node.level == 0, f"{name_of(path)}: relative import"
            yield from full_names(node.module or "", [alias.name for alias in node.names])


IMPORT = re.compile(r"^\s*from\s+(dengine[\w.]*)\s+c?import\s+(\([^)]*\)|[^\n]*)", re.MULTILINE)
PLAIN = re.compile(r"^\s*c?import\s+(dengine[\w.]*)", re.MULTILINE)


def imported_by_cython(path: Path) -> Iterator[str]:
    text = path.read_text()
    yield from PLAIN.findall(text)
    for module, names in IMPORT.findall(text):
        yield from full_names(module, re.findall(r"\w+", re.sub(r"#.*|\bas \w+", "", names)))


def full_names(module: str, names: list[str]) -> Iterator[str]:
    """Resolve imported submodules: `from dengine.cli import output` gives dengine.cli.output."""
    for name in names:
        inner = f"{module}.{name}"
        yield inner if inner.removeprefix("dengine.") in MODULES and "." in inner else module


SOURCES = sorted(p for p in [*PYTHON, *CYTHON, *STUBS] if p.is_relative_to(ROOT / "dengine"))
MODULES = {module_of(path) for path in SOURCES}


def used_by(path: Path) -> set[str]:
    """Return the other dengine modules that a file imports."""
    found = imported_by_python(path) if path.suffix == ".py" else imported_by_cython(path)
    names = {
        name.removeprefix("dengine.") if name != "dengine" else "__init__"
        for name in found
        if name.split(".")[0] == "dengine"
    }
    return names - {module_of(path), "_core"}


@pytest.mark.parametrize("path", SOURCES, ids=name_of)
def test_imports_go_downwards(path: Path) -> None:
    own = module_of(path).split(".")
    for other in (name.split(".") for name in used_by(path)):
        message = f"{name_of(path)} imports {'.'.join(other)}"
        if own[0] != other[0]:
            assert HEIGHT[other[0]] < HEIGHT[own[0]], message
        elif own[0] == "_core" and len(other) > 2:
            assert CORE_LAYERS.index(other[1]) <= CORE_LAYERS.index(own[1]), message


def test_modules_import_each_other_without_cycles() -> None:
    graph: dict[str, set[str]] = {}
    for path in SOURCES:
        graph.setdefault(module_of(path), set()).update(used_by(path))
    graphlib.TopologicalSorter(graph).prepare()  # raises CycleError, listing the modules


def test_every_package_has_a_layer() -> None:
    assert {name.partition(".")[0] for name in MODULES} == set(HEIGHT)
    assert {path.parent.name for path in CORE.rglob("*.pyx")} == {*CORE_LAYERS}


# ------------------------------------------------------------------------------------------- sizes
def check_exemptions(found: dict[str, int], allowed: dict[str, str], limit: int) -> None:
    assert not {k: v for k, v in found.items() if k not in allowed}, f"above {limit} lines"
    assert not set(allowed) - set(found), "these exemptions are no longer needed"


def functions(path: Path) -> Iterator[tuple[str, int]]:
    if path.suffix == ".py":
        for node in nodes_of(path):
            if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)):
                assert node.end_lineno is not None
                yield node.name, node.end_lineno - node.lineno + 1
        return
    lines = path.read_text().splitlines()
    starts = [i for i, line in enumerate(lines) if DEFINITION.match(line)]
    for start in starts:
        indent = len(lines[start]) - len(lines[start].lstrip())
        end = start + 1
        inside = " " * (indent + 1)
        while end < len(lines) and (not lines[end].strip() or lines[end].startswith(inside)):
            end += 1
        while not lines[end - 1].strip():
            end -= 1
        match = DEFINITION.match(lines[start])
        assert match is not None
        yield match.group(1), end - start


DEFINITION = re.compile(r"\s*(?:def|cdef|cpdef)\s(?!class\b)[^(=#]*?(\w+)\(")


def test_functions_are_short() -> None:
    found = {
        f"{name_of(path)}: {name}": size
        for path in [*PYTHON, *CYTHON]
        for name, size in functions(path)
        if size > FUNCTION
    }
    check_exemptions(found, LONG_FUNCTIONS, FUNCTION)


def test_lines_are_short() -> None:
    long = [
        f"{name_of(path)}:{number}"
        for path in [*PYTHON, *CYTHON, *STUBS]
        for number, line in enumerate(path.read_text().splitlines(), 1)
        if len(line) > COLUMNS
    ]
    assert not long


# --------------------------------------------------------------------------------------- contracts
CDEF = re.compile(
    r"^[ \t]*cp?def\s+(?!class\b|extern\b|enum\b|struct\b|packed\b|union\b)(?:inline\s+)?"
    r"([^\n(=]*?)(\*?\w+)\(((?:[^()]|\([^()]*\))*)\)([^\n:]*)",
    re.MULTILINE,
)
EXTERN = re.compile(r"^cdef extern.*?(?=^\S)", re.MULTILINE | re.DOTALL)
PYTHON_TYPES = re.compile(r"^(object|bytes|str|list|dict|tuple|set|[A-Z]\w*)\s*$")


@pytest.mark.parametrize("path", CYTHON, ids=name_of)
def test_every_cdef_function_states_its_error_contract(path: Path) -> None:
    """Require `noexcept` or `except`, unless the function returns a Python object."""
    text = re.sub(r"#.*", "", EXTERN.sub("", path.read_text()))
    silent = []
    for match in CDEF.finditer(text):
        returns, name, _, contract = match.groups()
        if "noexcept" in contract or "except" in contract:
            continue
        if not name.startswith("*") and PYTHON_TYPES.match(returns.strip() + " "):
            continue
        silent.append(name)
    assert not silent


@pytest.mark.parametrize("path", CYTHON, ids=name_of)
def test_directives_are_set_in_setup_py(path: Path) -> None:
    text = path.read_text()
    assert not re.search(r"^#\s*(cython|distutils)\s*:", text, re.MULTILINE)
    assert not re.search(r"@(?:cython\.)?(boundscheck|wraparound|cdivision|nonecheck)\b", text)
    assert not re.search(r"cdef[^\n]*void [^\n]*(except \*|except\+)", text)


# ------------------------------------------------------------------------------------------- words
BANNED = re.compile(r"\b(TODO|FIXME|XXX|HACK)\b")


def test_no_todo_markers() -> None:
    texts = [*PYTHON, *CYTHON, *STUBS, ROOT / "setup.py", ROOT / "Makefile"]
    found = [
        f"{name_of(path)}:{number}"
        for path in texts
        if path != Path(__file__).resolve()
        for number, line in enumerate(path.read_text().splitlines(), 1)
        if BANNED.search(line)
    ]
    assert not found


# Former project jargon. Use mutant, single-node cluster, paused, repair, transfer target,
# LogRateLimiter and LockTimeout, and name the subject instead of "whoever" or "nobody".
RETIRED = re.compile(
    r"\b(?:(?i:planted\s+bugs?|nodes?\s+alone|stood\s+still|mend(?:s|ed|ing)?"
    r"|heirs?|whoever|nobody)|Seldom|Patience)\b"
)
OTHER_TEXT = (".h", ".yml", ".yaml", ".json", ".js", ".cfg", ".conf", ".service")


def test_retired_terms_do_not_return() -> None:
    others = [path for path in (ROOT / "dengine").rglob("*") if path.suffix in OTHER_TEXT]
    paths = [*SOURCES, *others, ROOT / "README.md", *(ROOT / "docs").rglob("*.md")]
    found = [
        f"{name_of(path)}: {term}" for path in paths for term in RETIRED.findall(path.read_text())
    ]
    assert not found


def test_no_cancellation_is_swallowed() -> None:
    """In Python 3.11, `wait_for` can lose a cancellation. Use `asyncio.timeout` instead."""
    assert not [name_of(path) for path in SOURCES if "asyncio.wait_for(" in path.read_text()]


@pytest.mark.long
def test_no_error_is_swallowed() -> None:
    found = []
    for path in PYTHON:
        for node in nodes_of(path):
            caught: list[ast.expr | None] = []
            if isinstance(node, ast.ExceptHandler) and isinstance(node.body[0], ast.Pass):
                caught = [node.type]
            elif isinstance(node, ast.Call) and ast.unparse(node.func).endswith("suppress"):
                caught = [*node.args]
            found += [
                f"{name_of(path)}: {ast.unparse(node)}"
                for c in caught
                if c is None or ast.unparse(c) in ("Exception", "BaseException")
            ]
    for path in CYTHON:
        found += re.findall(r"except(?: (?:Base)?Exception)?:\s*pass\b", path.read_text())
    assert not found


MAY_SLEEP = {
    "tests/check/history_client.py": "backs off while the cluster has no leader",
    "tests/recipes/test_leases.py": "needs real time to pass for TTLs",
    "tests/support/cluster.py": "the polling loop of `eventually`",
    "tests/support/engines.py": "the polling loop of `until`",
    "tests/released/uses.py": "a user program, which cannot import `eventually`",
    "tests/engine/test_lifecycle.py": "simulates a blocking handler",
    "tests/store/test_store.py": "varies the moment of a crash",
}


@pytest.mark.long
def test_tests_do_not_sleep() -> None:
    found = {}
    # These use real time.
    real = {ROOT / "tests" / name for name in ("chaos", "torture", "life", "life/sick")}
    for path in (p for p in PYTHON if p.is_relative_to(ROOT / "tests") and p.parent not in real):
        if re.search(r"\b(?:time|asyncio) \. sleep \( (?!0 \))", " ".join(tokens(path))):
            found[name_of(path)] = 1
    check_exemptions(found, MAY_SLEEP, 0)


def tokens(path: Path) -> Iterator[str]:
    """Yield the tokens of a file, without strings and comments."""
    for token in tokenize.generate_tokens(io.StringIO(path.read_text()).readline):
        if token.type not in (tokenize.STRING, tokenize.COMMENT):
            yield token.string

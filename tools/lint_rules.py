"""The rules that no linter checks: import layers, function length, error contracts and sleeps.

`make lint` runs this file with pytest. Every exemption is listed here with its reason, and an
unused exemption fails.
"""

import ast
import gc
import graphlib
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[1]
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
    errors version
    _later
    _model _system
    _values
    _core config
    _digest
    _machines _security
    _node _api
    _embedded cache
    _shared
    _server client
    engine store
    _connect _preload
    __init__
    cli contrib
    __main__
"""
HEIGHT = {
    name: height for height, line in enumerate(LAYERS.strip().splitlines()) for name in line.split()
}

FUNCTION = 70
LONG_FUNCTIONS: dict[str, str] = {}

PYTHON = sorted(
    p
    for d in ("dengine", "tests", "tools", "benchmarks", "examples")
    for p in (ROOT / d).rglob("*.py")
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
    tree = ast.parse(path.read_text())
    gc.freeze()  # the trees stay until the end, and every collection would scan them
    kinds = ast.stmt, ast.ExceptHandler, ast.Call, ast.Attribute
    return [node for node in ast.walk(tree) if isinstance(node, kinds)]


def imported_by_python(path: Path) -> Iterator[str]:
    for node in nodes_of(path):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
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
    names = {name.removeprefix("dengine.") for name in found if name.startswith("dengine.")}
    if path.name == "__init__.py":  # it names its own modules for type checkers
        own = "" if path.parent == ROOT / "dengine" else f"{module_of(path)}."
        names = {name for name in names if not name.startswith(own)}
    return (names | used_late(path)) - {module_of(path), "_core"}


def used_late(path: Path) -> set[str]:
    """Return the modules that a file reaches as attributes of `dengine`."""
    text = path.read_text()
    if not re.search(r"^import dengine$", text, re.MULTILINE):
        return set()
    if path.suffix == ".py":
        attributes = [node for node in nodes_of(path) if isinstance(node, ast.Attribute)]
        inner = {node.value for node in attributes}
        text = "\n".join(ast.unparse(node) for node in attributes if node not in inner)
    found = set()
    for name in re.findall(r"(?<![\w.\"])(?<!from )dengine\.([\w.]+)", text):
        while name and name not in MODULES:
            name = name.rpartition(".")[0]
        found.add(name or "__init__")
    return found


@pytest.mark.parametrize("path", SOURCES, ids=name_of)
def test_imports_go_downwards(path: Path) -> None:
    package, *inner = module_of(path).split(".")
    for name in used_by(path):
        other_package, *other_inner = name.split(".")
        message = f"{name_of(path)} imports {name}"
        if package != other_package:
            assert HEIGHT[other_package] < HEIGHT[package], message
        elif package == "_core" and len(other_inner) > 1:  # a module, and not just its package
            assert CORE_LAYERS.index(other_inner[0]) <= CORE_LAYERS.index(inner[0]), message


def test_modules_import_each_other_without_cycles() -> None:
    graph: dict[str, set[str]] = {}
    for path in SOURCES:
        graph.setdefault(module_of(path), set()).update(used_by(path))
    graphlib.TopologicalSorter(graph).prepare()  # raises CycleError, listing the modules


# These import the application's state machines. Its code may wait for threads, so it must not run
# under the lock of `load`.
MAY_IMPORT = {"_later", "_machines.worker", "_shared.machine_code"}
NESTED_IMPORT = re.compile(
    r"^(?:@.*\n)*(?:c?p?def|class) (?!extern).*\n(?:(?: .*)?\n)*? +(?:from \S+ )?import ",
    re.MULTILINE,
)


@pytest.mark.parametrize("path", [each for each in SOURCES if each.suffix != ".pyi"], ids=name_of)
def test_there_is_one_way_to_import_late(path: Path) -> None:
    """See dengine/_later.py."""
    text = path.read_text()
    if path.suffix == ".py":
        functions = ast.FunctionDef, ast.AsyncFunctionDef
        assert not [
            f"{name_of(path)}:{node.lineno}"
            for function in nodes_of(path)
            if isinstance(function, functions)
            for node in ast.walk(function)
            if isinstance(node, (ast.Import, ast.ImportFrom))
        ]
    else:
        assert not NESTED_IMPORT.search(text)
    assert module_of(path) in MAY_IMPORT or not re.search(r"\b(import_module|__import__)\b", text)
    for name in used_late(path):
        while (name := name.rpartition(".")[0]) and not name.startswith("_core"):
            package = ROOT.joinpath("dengine", *name.split("."), "__init__.py")
            assert "import_on_use(" in package.read_text(), f"{name} must call import_on_use"


PATCHED = re.compile(
    r"^from time import |^from datetime import .*\bdate(time)?\b|(?:with|,|=|return) open\(",
    re.MULTILINE,
)


def test_what_tests_patch_comes_from_one_module() -> None:
    """See dengine/_system/unpatched.py. The command runs in a process of its own."""
    assert not [
        f"{name_of(path)}: {found}"
        for path in SOURCES
        if path.suffix in (".py", ".pyx")
        and not module_of(path).startswith(("cli.", "_system.unpatched"))
        for found in (match[0] for match in PATCHED.finditer(path.read_text()))
        if "open" not in found or not re.search(r"unpatched import .*\bopen\b", path.read_text())
    ]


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


NOEXCEPT = re.compile(
    r"^( *)cp?def [^\n(]*?(\w+)\([^:]*\) noexcept[^\n]*:.*\n((?:\1 .*\n|\n)*)", re.MULTILINE
)
RAISES = re.compile(r"^ *(assert |invariant\()", re.MULTILINE)


@pytest.mark.parametrize("path", [p for p in CYTHON if p.is_relative_to(CORE)], ids=name_of)
def test_no_check_is_in_a_function_that_cannot_raise(path: Path) -> None:
    """Cython would print the error there, and continue."""
    assert not [name for _, name, body in NOEXCEPT.findall(path.read_text()) if RAISES.search(body)]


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


def test_no_cancellation_is_swallowed() -> None:
    """In Python 3.11, `wait_for` can lose a cancellation. Use `asyncio.timeout` instead."""
    assert not [name_of(path) for path in SOURCES if "asyncio.wait_for(" in path.read_text()]


# Locks read one key at a time, or a queue once for all its waiters. A watch pins after its turn.
PINS_OUTSIDE_THE_GATE = {"etcd/locks.py", "etcd/watch.py", "http/locks.py"}


def test_handlers_read_through_the_gate() -> None:
    """Use `gate.read`. A pin that is only awaited is a barrier, and reads nothing."""
    server = ROOT / "dengine" / "_server"
    handlers = [*server.glob("http/**/*.py"), *server.glob("etcd/*.py")]
    uses_pin = re.compile(r"[=(] ?await node_api\.pin\(")
    found = {
        str(path.relative_to(server)) for path in handlers if uses_pin.search(path.read_text())
    }
    assert found == PINS_OUTSIDE_THE_GATE


def test_ports_use_a_node_only_through_its_interface() -> None:
    """Add a function to node_api.py. Elsewhere a driver may only be passed on."""
    server = ROOT / "dengine" / "_server"
    found = [
        f"{name_of(path)}:{node.lineno}"
        for path in [*server.rglob("*.py"), ROOT / "dengine/_security/permissions.py"]
        if path != server / "node_api.py"
        for node in nodes_of(path)
        if isinstance(node, ast.Attribute)
        and (
            node.attr in ("_driver", "_pin", "_commit")
            or re.search(r"\bdriver$|driver_of\([^()]*\)$", ast.unparse(node.value))
        )
    ]
    assert not found


def test_no_error_is_swallowed() -> None:
    """Ruff finds `except Exception: pass`, but not in Cython or as `suppress`."""
    broad = r"\b(?:Base)?Exception\b"
    for paths, form in (
        (PYTHON, rf"suppress\([^)]*{broad}"),
        (CYTHON, rf"except( {broad})?:\s*pass\b"),
    ):
        assert not [name_of(path) for path in paths if re.search(form, path.read_text())]


# Campaigns, which inject faults in real time, and a user's program.
REAL_TIME = (
    "campaigns/chaos/",
    "campaigns/operations/",
    "campaigns/torture/",
    "campaigns/histories/history_client",
    "http/paused",
    "campaigns/shared_store",
    "shared/readers",
    "campaigns/threads/switches",
    "campaigns/threads/programs",
)
MAY_SLEEP = {
    "write_and_check": "paces its load",
    "eventually": "a polling loop",
    "until": "a polling loop",
    "retried": "a polling loop",
    "Ledger": "a slow command",
    "test_a_node_that_was_not_current_does_not_know_the_time": "needs a time with no leader",
    "test_servers_under_load": "limits the rate of its load",
    "test_deadline_of_a_write_without_a_key_is_checked_after_the_wait": "outlasts a deadline",
    "test_blocking_the_application_loop_does_not_cost_leadership": "a blocking handler",
    "test_watchdog_is_pinged_only_while_the_loop_runs": "a blocking handler",
    "test_response_in_pieces": "a slow server",
    "test_stream_outlives_all_proxy_timeouts": "a slow server",
    "test_slow_reader_gets_the_whole_response": "a slow client",
    "test_write_queued_behind_slowly_read_responses_is_stale": "a slow client",
    "test_overdue_key_is_not_read": "outlasts a TTL",
    "test_deadlines_hold_across_a_restart": "outlasts a TTL",
    "test_lease_that_is_granted_too_late_is_lost": "outlasts a TTL",
    "test_short_ttl_survives_downtime_that_is_not_counted": "outlasts a TTL",
    "test_leases_over_http": "outlasts a TTL",
    "test_response_that_arrived_while_the_loop_was_blocked_is_used": "outlasts a timeout",
    "test_first_calls_wait_for_the_announcements_and_keep_their_order": "paces its calls",
    "run_and_kill": "varies the moment of a crash",
}
SLEEP = re.compile(
    r"""((time|asyncio|gevent)\.)?sleep\((?!0\))
    | [\w.]*(Event|Condition|Queue|Future|Semaphore)\(0?\)\.\w+\([^)]   # nothing can wake it
    | [\w.]*wait(_for)?\(\[?[\w.]*(Event|Future|create_future)\(\)
    | [\w.]*select\(\[\],\ \[\],\ \[\]
    | (eventually|until)\(.*lambda:\ [\w.]*\b(time|monotonic|now)\(\)   # polls a clock
    """,
    re.VERBOSE,
)


def sleeps(tree: ast.AST) -> bool:
    calls = (node for node in ast.walk(tree) if isinstance(node, ast.Call))
    return any(SLEEP.match(ast.unparse(call)) for call in calls)


@pytest.mark.parametrize(
    ("sleep", "wait"),
    [
        ("asyncio.sleep(0.1)", "asyncio.sleep(0)"),
        ("threading.Event().wait(0.5)", "done.wait(0.5)"),
        ("queue.Queue().get(timeout=1)", "results.get(timeout=1)"),
        ("asyncio.wait_for(asyncio.Event().wait(), 1)", "asyncio.Event().wait()"),
        ("select.select([], [], [], 1)", "select.select([fd], [], [], 1)"),
        ("until('later', lambda: time.time() > end)", "until('done', lambda: count() > 1)"),
    ],
)
def test_disguised_sleeps_are_recognized(sleep: str, wait: str) -> None:
    assert (sleeps(ast.parse(sleep)), sleeps(ast.parse(wait))) == (True, False)


def test_tests_do_not_sleep() -> None:
    """Wait for an event instead."""
    found = {}
    for path in (ROOT / "tests").rglob("*.py"):
        if name_of(path).removeprefix("tests/").startswith(REAL_TIME):
            continue
        for node in ast.parse(path.read_text()).body:
            if sleeps(node):
                found[getattr(node, "name", name_of(path))] = name_of(path)
    assert not {name: file for name, file in found.items() if name not in MAY_SLEEP}
    assert not MAY_SLEEP.keys() - found, "these exemptions are no longer needed"

"""Collects what dengine logs and raises, and searches it for a marker from the input.

It uses only public names of dengine, so that it can run against an earlier release.
"""

import ast
import logging
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import dengine

# It begins with 7 letters, as some messages cut their input short. A traceback shows source lines,
# so no other line may spell it out.
MARKER = "zqxjvkw4711"
PACKAGE = Path(dengine.__file__).parent
LEVELS = {"debug", "info", "warning", "error", "exception", "critical", "log"}


class Search:
    def __init__(self) -> None:
        self.outputs: list[tuple[str, str]] = []  # where each text is from, and the text
        self.logged: set[tuple[Path, str]] = set()  # the file and the format of each log call

    def add(self, origin: str, text: str) -> None:
        self.outputs.append((origin, text))

    def attempt(self, origin: str, call: Callable[..., object], *arguments: object) -> str:
        """Make a call, and keep and return what Python would print for its exception, if any."""
        try:
            call(*arguments)
        except Exception as error:
            self.add(origin, text := "".join(traceback.format_exception(error)) + repr(error))
            return text
        return ""

    def fails(self, origin: str, call: Callable[..., object], *arguments: object) -> str:
        text = self.attempt(origin, call, *arguments)
        assert text, f"{origin} has not failed"
        return text

    @contextmanager
    def logs(self) -> Iterator[None]:
        """Keep each record as it is made, before a repeated one is suppressed."""
        make = logging.getLogRecordFactory()

        def keep(*arguments: object, **named: object) -> logging.LogRecord:
            record = make(*arguments, **named)
            if Path(record.pathname).is_relative_to(PACKAGE):
                self.logged.add((Path(record.pathname), record.msg))
                self.add(f"{record.filename}:{record.lineno}", logging.Formatter().format(record))
            return record

        logging.setLogRecordFactory(keep)
        try:
            yield
        finally:
            logging.setLogRecordFactory(make)

    def check(self) -> None:
        leaks = [
            f"{origin}: {line.strip():.200}"
            for origin, text in self.outputs
            for line in [each for each in text.splitlines() if MARKER[:7] in each.lower()][:1]
        ]
        count = f"{len(leaks)} of {len(self.outputs)} outputs have the secret"
        print(count)
        assert self.outputs
        assert not leaks, "\n".join([count, *leaks[:40]])

    def unprovoked(self, *packages: str) -> list[str]:
        """Return FILE:FUNCTION for each log call in these packages that has not run.

        A call without arguments has nothing to reveal.
        """
        found = []
        for path in (path for each in packages for path in (PACKAGE / each).rglob("*.py")):
            for function, call in log_calls(ast.parse(path.read_text()), ""):
                text = call.args[0]
                if isinstance(text, ast.Constant) and (path, text.value) in self.logged:
                    continue
                found.append(f"{path.relative_to(PACKAGE)}:{function}")
        return sorted(found)


def log_calls(node: ast.AST, function: str) -> Iterator[tuple[str, ast.Call]]:
    match node:
        case ast.FunctionDef() | ast.AsyncFunctionDef():
            function = node.name
        case ast.Call(func=ast.Attribute(value=logger, attr=level)) if level in LEVELS:
            is_constant = len(node.args) == 1 and isinstance(node.args[0], (ast.Constant, ast.Name))
            has_data = not is_constant or node.keywords or level == "exception"
            if node.args and has_data and "log" in ast.unparse(logger).lower():
                yield function, node
    for child in ast.iter_child_nodes(node):
        yield from log_calls(child, function)

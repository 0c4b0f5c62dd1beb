"""Type checkers accept the examples of values and backends, and see through typed views."""

import subprocess
import sys

import pytest

from tests.support.cluster import ROOT
from tests.support.manual import DOCS, README, blocks

PROGRAM = """
from datetime import timedelta
from typing import Any, assert_type
import dengine

async def make() -> int:
    return 1

def use(store: dengine.Store | dengine.Client) -> None:
    numbers = store.typed("n/", list[int])
    assert_type(numbers["a"], list[int])
    assert_type(numbers.get("a"), list[int] | None)
    assert_type(numbers.modify("a", sorted, default=[]), list[int])
    assert_type(numbers.transact(lambda t: t["a"]), list[int])
    assert_type(next(numbers.watch()).values, dict[str, list[int]])
    assert_type(store.typed("n/", int | None)["a"], int | None)
    assert_type(store.typed()["a"], Any)
    assert_type(store.once("a", int, int), int)
    store.put("k", "v", ttl=timedelta(1))
    numbers["a"] = "text"  # type: ignore[assignment]

async def use_async(url: str) -> None:
    async with dengine.connect_async(url) as store:
        assert_type(await store.typed("n/", int).get("a", 0), int)
        assert_type(await store.typed("n/", int).items(), list[tuple[str, int]])
        assert_type(await store.once("a", make, int), int)
        assert_type(await dengine.AsyncCache(store).memoize()(make)(), int)
"""


@pytest.mark.long
@pytest.mark.parametrize("checker", ["mypy", "pyright"])
def test_the_examples_type_check(checker, tmp_path):
    command = [sys.executable, "-m", "mypy", "--strict"]
    if checker == "pyright":
        # With another output format, it would ask the network for its latest version.
        command = [sys.executable, "-m", "pyright", "--outputjson", "--pythonpath", sys.executable]
    found = [
        block.code
        for page in (README, DOCS / "values.md", DOCS / "frameworks.md")
        for block in blocks(page)
        if block.language == "python"
        and (page.name != "frameworks.md" or "dengine.contrib" in block.code)  # the backends
    ]
    files = [tmp_path / f"example{i}.py" for i in range(len(found) + 1)]
    for file, code in zip(files, [*found, PROGRAM], strict=True):
        file.write_text(code)
    done = subprocess.run(
        [*command, *files, "examples/webapp.py", "tests/contract/program.py"],
        cwd=ROOT,
        text=True,
        capture_output=True,
    )
    assert done.returncode == 0, done.stdout + done.stderr

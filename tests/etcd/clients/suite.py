"""Runs a client's own test suite, unmodified, against a store.

A suite can list tests that also fail against etcd; those are not counted as failures. When leaders
are killed, a test whose connection breaks fails with any store, because these clients do not retry.
"""

import argparse
import subprocess
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from xml.etree import ElementTree

from tests.etcd.clients import environment, options
from tests.etcd.clients.front import one_port
from tests.etcd.clients.killer import killed_leaders

TOOLS = ("pytest>=8", "pytest-timeout>=2.3")
TEST_S = 60  # timeout per test
SUITE_S = 1200.0


@dataclass(frozen=True)
class Suite:
    """A client's test suite. `module` contains the tests, and `variables` passes them the port."""

    name: str
    packages: Sequence[str]
    module: str
    variables: Callable[[int], dict[str, str]]
    fails_with_etcd: Mapping[str, str] = field(default_factory=dict)  # test name -> reason


@dataclass
class Result:
    passed: list[str] = field(default_factory=list)
    skipped: list[str] = field(default_factory=list)
    failed: list[str] = field(default_factory=list)


def run(suite: Suite, python: Path, port: int, folder: Path, only: str = "") -> Result:
    """Run the tests with pytest and parse its JUnit report."""
    report = folder / "report.xml"
    command = [
        str(python),
        "-m",
        "pytest",
        "-q",
        "-p",
        "no:cacheprovider",
        "-c",
        "/dev/null",
        "--rootdir",
        str(folder),
        f"--timeout={TEST_S}",
        f"--junitxml={report}",
        "-k",
        only,
        "--pyargs",
        suite.module,
    ]
    subprocess.run(
        command,
        cwd=folder,
        timeout=SUITE_S,
        env=environment.variables(TMPDIR=str(folder), **suite.variables(port)),
    )
    result = Result()
    for case in ElementTree.parse(report).getroot().iter("testcase"):
        outcomes = {child.tag for child in case}
        group = (
            result.failed
            if outcomes & {"failure", "error"}
            else result.skipped
            if "skipped" in outcomes
            else result.passed
        )
        group.append(case.get("name", "?"))
    return result


def main(suite: Suite, description: str | None) -> int:
    parser = options.parser(f"tests.etcd.clients.{suite.name}", description)
    parser.add_argument("-k", default="", metavar="EXPRESSION", dest="only", help="as in pytest")
    args: argparse.Namespace = parser.parse_args()
    python = environment.interpreter(suite.name, *suite.packages, *TOOLS, folder=args.environments)
    with (
        options.store(args) as (store, folder),
        one_port(store, folder) as port,
        killed_leaders(store, args.kill_every) as killed,
    ):
        result = run(suite, python, port, folder, args.only)
    bad = [name for name in result.failed if name not in suite.fails_with_etcd]
    version = suite.packages[0].partition("==")[2]
    print(
        f"{suite.name} {version}: {len(result.passed)} passed, {len(bad)} failed, "
        f"{len(result.failed) - len(bad)} failed as with etcd, {len(result.skipped)} skipped, "
        f"{len(killed)} leaders killed"
    )
    return 1 if bad or not result.passed else 0

"""Runs the frameworks' own test bodies against dengine.contrib.

    python -m tests.frameworks.upstream         all of them, on a shared store and on three nodes
    python -m tests.frameworks.upstream lowest  with the lowest versions that the extras allow
    python -m tests.frameworks.upstream newest  with the newest ones

The last two also run our own quick tests of the backends.

The tests come from the source packages of the installed versions, which pip downloads into
build/frameworks. The files in suites/ only point them at dengine. Each suite runs in its own
pytest. Many of these tests assert on elapsed time, so a failed one gets two more attempts.

The words `shared` and `cluster` select a store, and a word such as `django` or `limits` a suite. CI
omits four tests of `limits` that allow only milliseconds for several requests.
"""

import fcntl
import os
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
import tomllib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from importlib.metadata import version
from pathlib import Path

from tests.support.cluster import ROOT, Cluster

SOURCES = ROOT / "build" / "frameworks"
OTHERS = SOURCES / "others"  # the lowest or the newest versions
# The directory of each source package from which its tests are imported. huey's are in its wheel.
IMPORT_ROOTS = {
    "django": "tests",
    "cachelib": "tests",
    "limits": ".",
    "apscheduler": ".",
    "huey": None,
}
SETUPS = ("shared", "cluster")
ATTEMPTS, TIMEOUT_S = 3, 300
# These allow 10 to 30 ms for several requests, which a busy machine exceeds.
PUNCTUAL = (
    "test_sliding_window_counter",
    "test_sliding_window_counter_total_reset",
    "test_sliding_window_counter_current_window",
    "test_sliding_window_counter_previous_window",
)


def pip(command: str, *arguments: str | Path) -> None:
    """Fetch packages without their dependencies."""
    words = [sys.executable, "-m", "pip", command, "--quiet", "--no-deps", *arguments]
    subprocess.run(words, check=True, timeout=TIMEOUT_S)


@contextmanager
def url_of(setup: str, directory: Path) -> Iterator[str]:
    """Yield the URL of an empty shared store or of three new nodes."""
    if setup == "shared":
        yield f"file:{directory / 'data'}?strategy=MemFirst"
    else:
        with Cluster(directory / "nodes") as cluster:
            yield cluster_url(cluster)


def cluster_url(cluster: Cluster) -> str:
    hosts = ",".join(f"127.0.0.1:{node.http}" for node in cluster.nodes.values())
    return f"http://{hosts}?timeout=30"


def source(package: str) -> Path:
    """Return the unpacked source package, with only its tests."""
    found = SOURCES / f"{package}-{version(package)}"
    SOURCES.mkdir(parents=True, exist_ok=True)
    with (SOURCES / f"{package}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not found.exists():
            with tempfile.TemporaryDirectory(dir=SOURCES) as scratch:
                pinned = f"{package}=={version(package)}"
                pip("download", "--no-binary", package, "--dest", scratch, pinned)
                with tarfile.open(next(Path(scratch).glob("*.tar.gz"))) as archive:
                    for member in archive:
                        parts = member.name.split("/")[1:]  # the first one's spelling varies
                        if member.isfile() and parts[:1] == ["tests"] and ".." not in parts:
                            path = Path(scratch, found.name, *parts)
                            path.parent.mkdir(parents=True, exist_ok=True)
                            path.write_bytes(archive.extractfile(member).read())
                Path(scratch, found.name).rename(found)
    return found


def run_suite(package: str, url: str, directory: Path, skip: tuple[str, ...]) -> tuple[bool, str]:
    """Return whether the suite passed, and pytest's output."""
    directory.mkdir()
    shutil.copy(Path(__file__).with_name("suites") / f"{package}_suite.py", directory)
    (directory / "pytest.ini").write_text("[pytest]\nfilterwarnings = ignore:Unknown pytest.mark\n")
    root = IMPORT_ROOTS[package]
    paths = [
        *([] if root is None else [source(package) / root]),
        ROOT,
        *([OTHERS] if str(OTHERS) in sys.path else []),
    ]
    environment = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(("DENGINE", "PYTEST"))
    }
    environment |= {
        "PYTHONPATH": os.pathsep.join(map(str, paths)),
        "SUITE_URL": url,
        "SUITE_SKIP": " ".join(skip),
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
    }
    output = ""
    for _ in range(ATTEMPTS):
        done = subprocess.run(
            [
                sys.executable,
                "-m",
                "pytest",
                "-q",
                "--tb=short",
                "--last-failed",
                f"{package}_suite.py",
            ],
            cwd=directory,
            env=environment,
            text=True,
            timeout=TIMEOUT_S,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )
        output += done.stdout
        if done.returncode == 0:
            break
    return done.returncode == 0, output


def run_all(
    setup: str,
    directory: Path,
    skip: tuple[str, ...] = (),
    packages: tuple[str, ...] = tuple(IMPORT_ROOTS),
) -> dict[str, tuple[bool, str]]:
    """Run the suites at the same time, as they mostly sleep."""
    with url_of(setup, directory) as url, ThreadPoolExecutor(len(packages)) as pool:
        return dict(
            zip(
                packages,
                pool.map(
                    lambda package: run_suite(package, url, directory / package, skip), packages
                ),
                strict=True,
            )
        )


def use_other_versions(lowest: bool) -> bool:
    """Put them first on the path, and return whether our own tests pass with them."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    wanted = [
        re.sub(r">=([\d.]+).*", r"==\1", requirement) if lowest else requirement
        for package in (*IMPORT_ROOTS, "flask-caching")
        for requirement in project["optional-dependencies"][package]
        if not requirement.startswith("dengine")
    ]
    shutil.rmtree(OTHERS, ignore_errors=True)
    pip("install", "--no-compile", "--target", OTHERS, *wanted)
    sys.path.insert(0, str(OTHERS))
    print(*sorted(each.stem for each in OTHERS.glob("*.dist-info")), flush=True)
    command = [sys.executable, "-m", "pytest", "-n", "2", "--tier", "quick", "tests/frameworks"]
    environment = os.environ | {"PYTHONPATH": str(OTHERS)}
    return subprocess.run(command, cwd=ROOT, env=environment).returncode == 0


def main() -> int:
    failed = False
    if {"lowest", "newest"} & {*sys.argv}:
        failed = not use_other_versions("lowest" in sys.argv)
    for setup in [name for name in SETUPS if name in sys.argv] or SETUPS:
        with tempfile.TemporaryDirectory() as directory:
            results = run_all(
                setup,
                Path(directory),
                packages=tuple(name for name in IMPORT_ROOTS if name in sys.argv)
                or tuple(IMPORT_ROOTS),
            )
        for package, (passed, output) in results.items():
            summaries = [
                line
                for line in output.splitlines()
                if line[:1].isdigit() and (" passed" in line or " failed" in line)
            ]
            print(
                f"{setup}: {package} {version(package)}: "
                f"{'; then '.join(summaries) if passed else output}",
                flush=True,
            )
            failed |= not passed
    return failed


if __name__ == "__main__":
    sys.exit(main())

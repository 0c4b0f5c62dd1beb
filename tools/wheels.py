"""Builds the pure wheel, and a wheel for each supported Python that is installed: `make wheels`.

Wheels are built from the sdist in dist/, which tests the sdist too. A wheel is copied to dist/ only
after it works in an empty environment. Compiler options are set in setup.py.
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Iterator
from pathlib import Path

from tools import pure_wheel as pure

ROOT = Path(__file__).parent.parent
DIST = ROOT / "dist"
PYENV = Path(os.environ.get("PYENV_ROOT", Path.home() / ".pyenv"))
PRINT_VERSION = (
    "import sys, sysconfig; print(sys.implementation.name, sysconfig.get_python_version())"
)
WRITE = "import dengine\nwith dengine.open('data') as store: store['key'] = 'value'"
READ = "import dengine\nwith dengine.open('data') as store: assert store['key'] == b'value'"


def supported() -> list[str]:
    """Return the Python versions listed in pyproject.toml: ["3.11", ...]."""
    with (ROOT / "pyproject.toml").open("rb") as file:
        classifiers = tomllib.load(file)["project"]["classifiers"]
    return [c.rpartition(" ")[2] for c in classifiers if re.search(r"Python :: 3\.\d+$", c)]


def candidates(version: str) -> Iterator[str]:
    """Yield possible interpreters for this version. A pyenv shim on the PATH may not work."""
    if path := shutil.which(f"python{version}"):
        yield path
    yield from map(str, sorted(PYENV.glob(f"versions/{version}.*/bin/python{version}")))


def version_of(interpreter: str) -> str:
    """Return a version such as "3.12", or "" if the interpreter fails or is not CPython."""
    try:
        output = subprocess.run([interpreter, "-c", PRINT_VERSION], capture_output=True, text=True)
    except OSError:
        return ""
    name, _, version = output.stdout.strip().partition(" ")
    return version if name == "cpython" else ""


def found() -> dict[str, str]:
    """Return the first working interpreter of each supported version."""
    interpreters = {}
    for version in supported():
        for path in candidates(version):
            if version_of(path) == version:
                interpreters[version] = path
                break
    return interpreters


def build(interpreter: str, scratch: Path) -> Path:
    """Build the wheel and let auditwheel give it its manylinux tags."""
    built = scratch / "built"
    repaired = scratch / "repaired"
    cache = os.environ.get("CYTHON_CACHE_DIR", str(scratch.parent / "cython"))
    run(interpreter, "-m", "venv", scratch / "builder")
    run(
        scratch / "builder/bin/python",
        "-m",
        "pip",
        "wheel",
        "--quiet",
        "--no-deps",
        "--disable-pip-version-check",
        "--wheel-dir",
        built,
        *DIST.glob("*.tar.gz"),
        CYTHON_CACHE_DIR=cache,
        DENGINE_BUILD="release",
    )
    tools = str(Path(sys.executable).parent)  # contains patchelf
    run(
        sys.executable,
        "-m",
        "auditwheel",
        "repair",
        "--wheel-dir",
        repaired,
        *built.iterdir(),
        PATH=f"{tools}:{os.environ['PATH']}",
    )
    return next(repaired.iterdir())


def use(interpreter: str, wheel: Path, scratch: Path) -> None:
    """Install the wheel in an empty environment and test it, with warnings as errors."""
    new = scratch / "user"
    run(interpreter, "-m", "venv", new)
    run(new / "bin/pip", "install", "--quiet", "--disable-pip-version-check", wheel)
    run(new / "bin/dengine", "--version", folder=scratch)
    shutil.copy(ROOT / "tests/project/wheel_check.py", scratch)
    for arguments in (["-c", WRITE], ["-c", READ], ["wheel_check.py"]):
        run(new / "bin/python", "-W", "error", *arguments, folder=scratch)


def build_pure(scratch: Path) -> Path:
    """Build the pure wheel, and run the clients' contract suite on it."""
    [sdist] = DIST.glob("*.tar.gz")
    scratch.mkdir()
    run("tar", "-xzf", sdist, "-C", scratch)
    wheel = pure.build(scratch / sdist.name.removesuffix(".tar.gz"), scratch)
    run(sys.executable, "-m", "pytest", "--tier=all", "tests/pure", DENGINE_PURE_WHEEL=str(wheel))
    return wheel


def run(*command: object, folder: Path = ROOT, **environment: str) -> None:
    subprocess.run(
        list(map(str, command)), cwd=folder, check=True, env={**os.environ, **environment}
    )


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tools.wheels", description=__doc__)
    parser.add_argument("python", nargs="*", help="interpreters (default: all that are found)")
    named = parser.parse_args().python
    pythons = {version_of(python) or python: python for python in named} if named else found()
    expected = f"expected CPython {', '.join(supported())}"
    if not pythons:
        parser.error(f"{expected}: none is on the PATH or in pyenv")
    if wrong := [python for python in pythons if python not in supported()]:
        parser.error(f"{expected}: {', '.join(wrong)}")
    failed = []
    with tempfile.TemporaryDirectory(prefix="dengine-wheels-") as scratch:
        print("---- the pure wheel", flush=True)
        shutil.copy(build_pure(Path(scratch, "pure")), DIST)
        for version, python in pythons.items():
            print(f"---- Python {version}, {python}", flush=True)
            folder = Path(scratch, version)
            folder.mkdir()
            try:
                wheel = build(python, folder)
                use(python, wheel, folder)
                shutil.copy(wheel, DIST)
            except subprocess.CalledProcessError as error:
                failed.append(version)
                print(f"Python {version}: {error}", file=sys.stderr)
    print(*sorted(path.name for path in DIST.iterdir()), sep="\n")
    if missing := [version for version in supported() if version not in pythons]:
        print(f"no wheel for Python {', '.join(missing)}: pass an interpreter with PYTHONS=...")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())

"""A wheel for each supported Python that is installed here: `make wheels`.

Decides which interpreters build, and what a wheel has to do in an empty environment before it
stays in dist/. It builds from the source distribution in dist/, so that is tried as well. How a
wheel is compiled is decided by setup.py.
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

ROOT = Path(__file__).parent.parent
DIST = ROOT / "dist"
PYENV = Path(os.environ.get("PYENV_ROOT", Path.home() / ".pyenv"))
WHAT_IT_IS = "import sys, sysconfig; print(sys.implementation.name, sysconfig.get_python_version())"
WRITE = "import dengine\nwith dengine.open('data') as store: store['key'] = 'value'"
READ = "import dengine\nwith dengine.open('data') as store: assert store['key'] == b'value'"


def supported() -> list[str]:
    """The versions that pyproject.toml names: ["3.11", ...]"""
    with (ROOT / "pyproject.toml").open("rb") as file:
        classifiers = tomllib.load(file)["project"]["classifiers"]
    return [c.rpartition(" ")[2] for c in classifiers if re.search(r"Python :: 3\.\d+$", c)]


def candidates(version: str) -> Iterator[str]:
    """Where an interpreter of this version may be; pyenv's commands may lead nowhere."""
    if path := shutil.which(f"python{version}"):
        yield path
    yield from map(str, sorted(PYENV.glob(f"versions/{version}.*/bin/python{version}")))


def version_of(interpreter: str) -> str:
    """3.12; or "" if it does not run, or is no CPython."""
    try:
        said = subprocess.run([interpreter, "-c", WHAT_IT_IS], capture_output=True, text=True)
    except OSError:
        return ""
    name, _, version = said.stdout.strip().partition(" ")
    return version if name == "cpython" else ""


def found() -> dict[str, str]:
    """The first interpreter of each version."""
    return {version: path for version in supported()
            for path in [next((p for p in candidates(version) if version_of(p) == version), "")]
            if path}


def build(interpreter: str, scratch: Path) -> Path:
    """The wheel, with the systems in its name that have all that it needs."""
    made, repaired = scratch / "made", scratch / "repaired"
    cache = os.environ.get("CYTHON_CACHE_DIR", str(scratch.parent / "cython"))
    run(interpreter, "-m", "venv", scratch / "builder")
    run(scratch / "builder/bin/python", "-m", "pip", "wheel", "--quiet", "--no-deps",
        "--disable-pip-version-check", "--wheel-dir", made, *DIST.glob("*.tar.gz"),
        CYTHON_CACHE_DIR=cache, DENGINE_BUILD="release")
    tools = str(Path(sys.executable).parent)            # patchelf is there
    run(sys.executable, "-m", "auditwheel", "repair", "--wheel-dir", repaired, *made.iterdir(),
        PATH=f"{tools}:{os.environ['PATH']}")
    return next(repaired.iterdir())


def use(interpreter: str, wheel: Path, scratch: Path) -> None:
    """In an environment that has nothing else, as a user: also each warning is an error."""
    new = scratch / "user"
    run(interpreter, "-m", "venv", new)
    run(new / "bin/pip", "install", "--quiet", "--disable-pip-version-check", wheel)
    run(new / "bin/dengine", "--version", folder=scratch)
    shutil.copy(ROOT / "tests/project/wheel_check.py", scratch)
    for arguments in (["-c", WRITE], ["-c", READ], ["wheel_check.py"]):
        run(new / "bin/python", "-W", "error", *arguments, folder=scratch)


def run(*command: object, folder: Path = ROOT, **environment: str) -> None:
    subprocess.run(list(map(str, command)), cwd=folder, check=True,
                   env={**os.environ, **environment})


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.wheels", description=__doc__)
    parser.add_argument("python", nargs="*", help="interpreters; by default those that are found")
    named = parser.parse_args().python
    pythons = {version_of(python) or python: python for python in named} if named else found()
    if not pythons or (wrong := [python for python in pythons if python not in supported()]):
        parser.error(f"no CPython of {', '.join(supported())}: "
                     f"{', '.join(wrong) if pythons else 'none is on the PATH or in pyenv'}")
    failed = []
    with tempfile.TemporaryDirectory(prefix="dengine-wheels-") as scratch:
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
        print(f"no wheel for Python {', '.join(missing)}: name an interpreter, PYTHONS=...")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())

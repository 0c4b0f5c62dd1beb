"""What is packed has all that an installation and its reader need. A build from source that cannot
succeed says so at once, and what to install."""

import os
import re
import shutil
import subprocess
import sys
import tarfile
import tomllib
from pathlib import Path

import pytest

from tests.image.dockerfile import context, steps
from tests.support.cluster import ROOT

MADE = shutil.ignore_patterns("*.c", "*.so", "*.html", "__pycache__", "db", "logs")
FOR_PEOPLE = ("CHANGELOG.md", "Dockerfile", "LICENSE", "README.md", "SECURITY.md",
              "tests/project/wheel_check.py")


def build(tmp_path: Path, **environment: str) -> "subprocess.CompletedProcess[str]":
    """What pip runs for a source distribution; it writes nowhere else."""
    for name in ("setup.py", "pyproject.toml", "README.md", "LICENSE"):
        (tmp_path / name).write_text((ROOT / name).read_text())
    for name in ("dengine/__init__.py", "dengine/errors.py", "dengine/version.py",
                 "dengine/_core/base/crc.pyx"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text((ROOT / name).read_text())
    command = [sys.executable, "setup.py", "-q", "bdist_wheel"]
    return subprocess.run(command, cwd=tmp_path, text=True,
                          capture_output=True, timeout=60, env={**os.environ, **environment})


@pytest.mark.parametrize(("compiler", "says"), [
    ("no-such-cc -pthread", "there is no C compiler: no-such-cc was not found"),
    ("./cc", "./cc does not compile: a.c:1: fatal error: stdio.h: No such file or directory"),
])
def test_a_machine_without_a_compiler(tmp_path: Path, compiler: str, says: str) -> None:
    (tmp_path / "cc").write_text("#!/bin/sh\necho 'a.c:1: fatal error: stdio.h: No such file or "
                                 "directory' >&2\nexit 1\n")
    (tmp_path / "cc").chmod(0o755)
    done = build(tmp_path, CC=compiler)
    assert done.returncode == 1
    assert f"dengine cannot be built here, {says}. Nothing was installed." in done.stderr
    assert "apt install gcc libc6-dev python3-dev" in done.stderr
    assert (done.stdout, done.stderr.count("\n")) == ("", 8)        # nothing else
    assert not (tmp_path / "build").exists(), "it has begun to build"


def test_a_machine_without_the_headers_of_python(tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text(
        "import sysconfig\nsysconfig.get_path = lambda *_, **__: '/nowhere'\n")
    done = build(tmp_path, PYTHONPATH=str(tmp_path))
    assert done.returncode == 1
    assert "the C headers of this Python" in done.stderr


def files(root: Path, *folders: str) -> set[str]:
    """What we wrote, not what was built of it."""
    return {str(path.relative_to(root)) for folder in folders for path in (root / folder).rglob("*")
            if path.is_file() and path.name not in MADE(str(path.parent), [path.name])
            and "__pycache__" not in path.parts}


def test_the_source_distribution_holds_all_that_is_named(tmp_path: Path) -> None:
    """And no tests but the one for an installation."""
    checkout = tmp_path / "checkout"
    for folder in ("config", "dengine", "docs", "examples"):
        shutil.copytree(ROOT / folder, checkout / folder, ignore=MADE)
    (checkout / "tests").mkdir()
    for name in (*FOR_PEOPLE, ".dockerignore", "MANIFEST.in", "pyproject.toml", "setup.py",
                 "tests/project/test_packages.py"):
        shutil.copy(ROOT / name, checkout / name)
    command = [sys.executable, "setup.py", "-q", "sdist", "--dist-dir", str(tmp_path)]
    subprocess.run(command, cwd=checkout, check=True, capture_output=True, timeout=60)
    with tarfile.open(next(tmp_path.glob("dengine-*.tar.gz"))) as packed:
        held = {name.partition("/")[2] for name in packed.getnames()}
    assert files(checkout, "config", "dengine", "docs", "examples") | {*FOR_PEOPLE} <= held
    assert {name for name in held if name.startswith("tests/")} == {"tests/project/wheel_check.py"}


def test_wheels_are_built_for_each_python_that_is_named() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    named = re.findall(r"Python :: 3\.(\d+)\b", " ".join(project["project"]["classifiers"]))
    assert project["tool"]["cibuildwheel"]["build"] == f"cp3{{{','.join(named)}}}-manylinux*"
    assert project["project"]["requires-python"] == f">=3.{named[0]}"


def test_the_image_is_built_of_what_is_sent_to_the_build() -> None:
    """`make image` builds it; this finds a file that .dockerignore holds back."""
    sent = {str(path.relative_to(ROOT)) for path in context(ROOT)}
    assert files(ROOT, "dengine") | {"setup.py", "pyproject.toml", "README.md", "LICENSE"} <= sent
    assert not {name for name in sent if name.startswith(("tests/", "docs/", "build/"))}
    assert not {name for name in sent if name.endswith((".so", ".c"))}
    copied = [step for step in steps(ROOT / "Dockerfile") if step.name == "COPY" and not step.flags]
    for step in copied:
        source = step.words[0]
        assert source == "." or source in sent, source

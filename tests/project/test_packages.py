"""Packages contain all required files, and a source build fails early if a tool is missing."""

import os
import re
import shutil
import subprocess
import sys
import tarfile
import tomllib
from pathlib import Path

import pytest

from tests.support.cluster import ROOT

pytestmark = pytest.mark.long

GENERATED = shutil.ignore_patterns("*.c", "*.so", "*.html", "__pycache__", "db", "logs")
EXTRA_FILES = (
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "Dockerfile",
    "LICENSE",
    "README.md",
    "SECURITY.md",
    "tests/project/wheel_check.py",
)


def build(tmp_path: Path, **environment: str) -> "subprocess.CompletedProcess[str]":
    """Build a wheel from a minimal copy of the sources, as pip does for an sdist."""
    for name in ("setup.py", "pyproject.toml", "README.md", "LICENSE"):
        (tmp_path / name).write_text((ROOT / name).read_text())
    for name in (
        "dengine/__init__.py",
        "dengine/errors.py",
        "dengine/version.py",
        "dengine/_system/cgroups.py",
        "dengine/_core/base/crc.pyx",
        "dengine/_core/http/nghttp2.LICENSE",
    ):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text((ROOT / name).read_text())
    command = [sys.executable, "setup.py", "-q", "bdist_wheel"]
    return subprocess.run(
        command,
        cwd=tmp_path,
        text=True,
        capture_output=True,
        timeout=60,
        env={**os.environ, **environment},
    )


@pytest.mark.parametrize(
    ("compiler", "expected"),
    [
        ("no-such-cc -pthread", "there is no C compiler: no-such-cc was not found"),
        ("./cc", "./cc does not compile: a.c:1: fatal error: stdio.h: No such file or directory"),
    ],
)
def test_build_reports_a_missing_compiler(tmp_path: Path, compiler: str, expected: str) -> None:
    (tmp_path / "cc").write_text(
        "#!/bin/sh\necho 'a.c:1: fatal error: stdio.h: No such file or directory' >&2\nexit 1\n"
    )
    (tmp_path / "cc").chmod(0o755)
    done = build(tmp_path, CC=compiler)
    assert done.returncode == 1
    assert f"dengine cannot be built here, {expected}. Nothing was installed." in done.stderr
    assert "apt install gcc libc6-dev python3-dev" in done.stderr
    assert (done.stdout, done.stderr.count("\n")) == ("", 8)  # nothing else
    assert not (tmp_path / "build").exists(), "the build must not have started"


def test_build_refuses_a_32_bit_python(tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text("import sys\nsys.maxsize = 2**31 - 1\n")
    done = build(tmp_path, PYTHONPATH=str(tmp_path))
    assert done.returncode == 1
    assert "a node needs a 64-bit system" in done.stderr
    assert not (tmp_path / "build").exists(), "the build must not have started"


def test_build_reports_missing_python_headers(tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text(
        "import sysconfig\nsysconfig.get_path = lambda *_, **__: '/nowhere'\n"
    )
    done = build(tmp_path, PYTHONPATH=str(tmp_path))
    assert done.returncode == 1
    assert "the C headers of this Python" in done.stderr


def source_files(root: Path, *folders: str) -> set[str]:
    """Return the source files in these directories, excluding build products."""
    return {
        str(path.relative_to(root))
        for folder in folders
        for path in (root / folder).rglob("*")
        if path.is_file()
        and path.name not in GENERATED(str(path.parent), [path.name])
        and "__pycache__" not in path.parts
    }


def test_sdist_contains_all_sources_and_documents(tmp_path: Path) -> None:
    """The only test that it contains is the installation check."""
    checkout = tmp_path / "checkout"
    for folder in ("config", "dengine", "docs", "examples"):
        shutil.copytree(ROOT / folder, checkout / folder, symlinks=True, ignore=GENERATED)
    (checkout / "tests" / "project").mkdir(parents=True)
    for name in (
        *EXTRA_FILES,
        ".dockerignore",
        "MANIFEST.in",
        "pyproject.toml",
        "setup.py",
        "tests/project/test_packages.py",
    ):
        shutil.copy(ROOT / name, checkout / name)
    command = [sys.executable, "setup.py", "-q", "sdist", "--dist-dir", str(tmp_path)]
    subprocess.run(command, cwd=checkout, check=True, capture_output=True, timeout=60)
    with tarfile.open(next(tmp_path.glob("dengine-*.tar.gz"))) as packed:
        members = {name.partition("/")[2] for name in packed.getnames()}
        top = packed.getnames()[0]
        info = packed.extractfile(f"{top}/PKG-INFO").read()
        assert b"License-File: dengine/_core/http/nghttp2.LICENSE" in info
        for file in (ROOT / "config").iterdir():  # some are links into the package
            assert packed.extractfile(f"{top}/config/{file.name}").read() == file.read_bytes()
    sources = source_files(checkout, "config", "dengine", "docs", "examples")
    assert sources | {*EXTRA_FILES} <= members
    tests = {name for name in members if name.startswith("tests/")}
    assert tests == {"tests/project", "tests/project/wheel_check.py"}


def test_wheels_cover_every_supported_python() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    named = re.findall(r"Python :: 3\.(\d+)\b", " ".join(project["project"]["classifiers"]))
    assert project["tool"]["cibuildwheel"]["build"] == (
        f"cp3{{{','.join(named)}}}-{{manylinux,musllinux,macosx}}*"
    )
    assert project["project"]["requires-python"] == f">=3.{named[0]}"


def docker_context() -> set[str]:
    """Return the files that Docker sends to a build. The last matching rule wins."""
    lines = (ROOT / ".dockerignore").read_text().splitlines()
    rules = [line for line in lines if line and not line.startswith("#")]
    sent: set[Path] = set()
    for rule in rules:
        pattern = rule.removeprefix("!")
        if rule.startswith("!"):
            for match in ROOT.glob(pattern):
                sent |= {path for path in (match, *match.rglob("*")) if path.is_file()}
        elif sent:
            matches = set(ROOT.glob(pattern))
            sent = {path for path in sent if matches.isdisjoint((path, *path.parents))}
    assert rules[0] == "*", "this function assumes that nothing is sent by default"
    return {str(path.relative_to(ROOT)) for path in sent}


def test_docker_context_contains_what_the_image_needs() -> None:
    """Detect files that .dockerignore wrongly excludes, without building the image."""
    sent = docker_context()
    assert source_files(ROOT, "dengine") <= sent
    targets = {str((ROOT / name).resolve().relative_to(ROOT)) for name in sent}
    assert targets <= sent, "Docker sends a link without its target"
    assert {"setup.py", "pyproject.toml", "README.md", "LICENSE"} <= sent
    assert not {name for name in sent if name.startswith(("tests/", "docs/", "build/"))}
    assert not {name for name in sent if name.endswith((".so", ".c"))}
    copied = re.findall(r"(?m)^COPY (?!--from)(\S+)", (ROOT / "Dockerfile").read_text())
    assert copied
    assert set(copied) <= sent | {"."}

"""The pure wheel, in an environment with nothing but its dependencies and pytest, and real nodes.

$DENGINE_PURE_WHEEL names a wheel to test instead of a new one. $DENGINE_WINE adds a run under Wine:
it names a script that starts Python for Windows, with the wheel and pytest installed.
"""

import json
import os
import pickle
import shutil
import subprocess
import sys
import sysconfig
import venv
import zipfile
from importlib import metadata
from pathlib import Path

import pytest
from packaging import tags
from packaging.requirements import Requirement
from packaging.utils import parse_wheel_filename

import dengine
from tests.contract.conftest import cluster, plain, secure  # noqa: F401 - fixtures
from tools.pure_wheel import DEPENDENCIES, ROOT, build

pytestmark = pytest.mark.long

WINE = os.environ.get("DENGINE_WINE")
SUITE = [
    f"tests/contract/test_{name}.py"
    for name in ("dict", "exports", "keys", "locks", "machines", "values")
]
SUPPORT = [
    "tests/__init__.py",
    "tests/model.py",
    "tests/pure/inside.py",
    "tests/pure/backends.py",
    *(f"tests/contract/{name}.py" for name in ("__init__", "bank", "blocking")),
    *(f"tests/support/{name}.py" for name in ("cluster", "range_model", "results")),
]


@pytest.fixture(scope="module")
def wheel(tmp_path_factory):
    given = os.environ.get("DENGINE_PURE_WHEEL")
    return Path(given) if given else build(ROOT, tmp_path_factory.mktemp("dist"))


def required(requirements, **environment):
    """Return the names of those requirements that apply, without any extra."""
    return {
        each.name
        for each in map(Requirement, requirements or ())
        if each.marker is None or each.marker.evaluate({"extra": "", **environment})
    }


def link(names, site):
    """Link installed distributions, and those that they require, into a directory."""
    for found in map(metadata.distribution, names):
        for top in {file.parts[0] for file in found.files} - {"..", "__pycache__"}:
            if not (site / top).exists():
                (site / top).symlink_to(found.locate_file(top))
        link(required(found.requires), site)


@pytest.fixture(scope="module")
def home(wheel, tmp_path_factory):
    """A directory with a virtual environment in venv/, and a copy of the tests."""
    home = tmp_path_factory.mktemp("home")
    venv.create(home / "venv", symlinks=True)
    site = Path(sysconfig.get_path("purelib", "venv", {"base": home / "venv"}))
    subprocess.run(
        [
            sys.executable,
            "-m",
            "pip",
            "install",
            "--quiet",
            "--no-index",
            "--no-deps",
            "--platform",
            "win_amd64",
            "--target",
            site,
            wheel,
        ],
        check=True,
    )
    link([*DEPENDENCIES, "pytest"], site)
    shutil.copy(ROOT / "tests/pure/systems.py", site / "other_system.py")
    (site / "other_system.pth").write_text("import other_system\n")
    for name in (*SUITE, *SUPPORT):
        (home / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, home / name)
    return home


def python(home, system, *arguments, **environment):
    """Run the environment's Python with an empty PATH, so that there is no compiler either."""
    program = WINE if system == "wine" else home / "venv/bin/python"
    done = subprocess.run(
        [program, "-W", "error", *arguments],
        cwd=home,
        timeout=300,
        errors="replace",
        env={
            "PATH": "",
            "HOME": str(home),
            "LANG": "C.UTF-8",
            "DENGINE_LIKE": system,
            **environment,
        },
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    )
    print(done.stdout)
    assert done.returncode == 0
    return done.stdout


@pytest.fixture(scope="module")
def embedded_pickle(tmp_path_factory):
    with dengine.open(tmp_path_factory.mktemp("store")) as store, store.watch("k") as watch:
        store.put("k", "v")
        return pickle.dumps((store.entry("k"), next(watch))).hex()


@pytest.mark.parametrize("system", ["linux", "macos", "windows", *(["wine"] if WINE else [])])
def test_contract_suite(home, system, embedded_pickle, request):
    transports = ["plain"] if system in ("linux", "macos") else ["plain", "secure"]
    logins = {name: request.getfixturevalue(name) for name in transports}
    nodes = request.getfixturevalue("cluster").nodes.values()
    python(
        home,
        system,
        "-m",
        "pytest",
        "-qx",
        "-p",
        "tests.pure.inside",
        *SUITE,
        "tests/pure/inside.py",
        DENGINE_LOGINS=json.dumps(logins, default=str),
        DENGINE_HEALTH=",".join(f"127.0.0.1:{node.health}" for node in nodes),
        DENGINE_PICKLE=embedded_pickle,
    )


def test_standard_library_lacks_what_the_system_lacks(home):
    """Otherwise the other tests would show less than they claim."""
    program = """if True:
        import asyncio, os, select, selectors, socket, sys, time
        loop = asyncio.new_event_loop()
        print(*(hasattr(*each) for each in [
            (select, "epoll"), (select, "poll"), (os, "eventfd"), (time, "CLOCK_BOOTTIME"),
            (selectors.DefaultSelector, "fileno"), (socket, "AF_UNIX"), (os, "register_at_fork")]),
            type(loop).add_reader is not asyncio.AbstractEventLoop.add_reader,
            sys.modules.get("fcntl", True) is not None)
        loop.close()"""
    for system, absent in {"linux": 0, "macos": 5, "windows": 9}.items():
        assert python(home, system, "-c", program).split() == (
            ["False"] * absent + ["True"] * (9 - absent)
        )


def test_backends_work_with_their_frameworks(home, plain, tmp_path):  # noqa: F811
    link(["django", "cachelib", "limits", "huey", "apscheduler"], tmp_path)
    python(
        home, "windows", "-m", "tests.pure.backends", plain["endpoints"], PYTHONPATH=str(tmp_path)
    )


def test_wheel_is_for_windows_and_macos_only(wheel):
    own = parse_wheel_filename(wheel.name)[3]
    assert not own & {*tags.sys_tags(), *tags.compatible_tags(platforms=["win32"])}
    for platforms in (
        ["win_amd64"],
        ["win_arm64"],
        [*tags.mac_platforms((11, 0), "arm64")],
        [*tags.mac_platforms((10, 13), "x86_64")],
    ):
        compiled = [*tags.cpython_tags(platforms=platforms)]  # pip prefers these
        assert not own & {*compiled}
        assert own & {*tags.compatible_tags(platforms=platforms)}


def test_wheel_has_four_dependencies(wheel):
    [info] = (path for path in zipfile.Path(wheel).iterdir() if path.name.endswith(".dist-info"))
    requires = metadata.PathDistribution(info).requires
    for system in ("win32", "darwin"):
        assert required(requires, sys_platform=system) == {"click", "httptools", "msgspec", "rich"}
    assert "uvloop" in required(requires, sys_platform="linux")  # for lock files


def test_wheel_lists_only_its_own_license(wheel):
    [found] = metadata.distributions(path=[str(wheel)])
    assert found.metadata["License-Expression"] == "Apache-2.0"
    assert found.metadata.get_all("License-File") == ["LICENSE"]

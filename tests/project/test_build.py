"""setup.py builds nothing outdated, and starts as many jobs as the memory allows."""

import os
import shutil
import subprocess
import sys
import zipfile

import pytest

from tests.support.cluster import ROOT

pytestmark = pytest.mark.long

SOURCES = {
    "setup.cfg": "[options]\npackages = find:\n",
    "dengine/__init__.py": "",
    "dengine/_later.py": "import_on_use = id\n",
    "dengine/errors.py": "ConfigError = Exception\n",
    "dengine/_core/base/__init__.py": "",
    "dengine/_core/base/number.h": "#ifndef NUMBER\n#define NUMBER 1\n#endif\n",
    "dengine/_core/base/number.pyx": 'cdef extern from "number.h":\n  int NUMBER\nprint(NUMBER)\n',
}
MIB = 1 << 20


def python(directory, *arguments, **environment):
    done = subprocess.run(
        [sys.executable, *arguments],
        cwd=directory,
        env={"PATH": os.environ["PATH"], "DENGINE_BUILD": "faults", **environment},  # the quickest
        text=True,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    )
    assert done.returncode == 0, done.stdout
    return done.stdout


@pytest.fixture(scope="module")
def built(tmp_path_factory):
    """A checkout with one small module, built in place."""
    root = tmp_path_factory.mktemp("built")
    names = "setup.py", "dengine/_system/cgroups.py", "dengine/_core/__init__.py"
    copied = {name: (ROOT / name).read_text() for name in names}
    for name, text in (SOURCES | copied).items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    python(root, "setup.py", "build_ext", "--inplace")
    return root


@pytest.fixture
def checkout(built, tmp_path):
    return shutil.copytree(built, tmp_path / "my checkout")


def install(checkout, **environment):
    """Build a wheel. Return the number that its module prints."""
    python(checkout, "setup.py", "bdist_wheel", **environment)
    with zipfile.ZipFile(next(checkout.glob("dist/*.whl"))) as wheel:
        wheel.extractall(checkout.parent)
    number = python(checkout.parent, "-S", "-c", "import dengine._core.base.number")
    return int(number)


def test_wheel_has_a_change_of_the_compilers_options(checkout):
    assert install(checkout) == 1
    assert install(checkout, CFLAGS="-DNUMBER=2") == 2


@pytest.mark.parametrize(
    ("name", "text"), [("number.h", "#define NUMBER 2\n"), ("number.pyx", "print(2)\n")]
)
def test_wheel_has_a_change_that_file_times_hide(checkout, name, text):
    source = checkout / "dengine/_core/base" / name
    source.write_text(text)
    os.utime(source, (1e9, 1e9))
    python(checkout, "setup.py", "build_ext", "--inplace")
    assert install(checkout) == 2


def test_another_python_does_not_link_the_objects_of_the_first(checkout):
    setup = (
        "import runpy, sysconfig; sysconfig.get_config_vars().update({}); "
        "runpy.run_path('setup.py', run_name='__main__')"
    )
    for variables, is_compiled in ("", False), ("SOABI='cpython-399'", True):
        output = python(checkout, "-c", setup.format(variables), "build_ext", "--inplace")
        assert ("base.number (faults)" in output) == is_compiled


@pytest.mark.parametrize(("limit", "jobs"), [(200 * MIB, 1), (700 * MIB, 2), (900 * MIB, 3)])
def test_jobs_fit_the_memory_of_the_container(checkout, limit, jobs):
    (checkout / "memory.stat").write_text(f"anon {100 * MIB}\nfile {500 * MIB}\n")
    (checkout / "memory.max").write_text(f"{limit}\n")
    (checkout / "memory.high").write_text("max\n")
    (checkout / "self").mkdir()
    (checkout / "self/cgroup").write_text("0::/\n")
    (checkout / "self/mountinfo").write_text("1 1 0:1 / . rw - cgroup2 cgroup2 rw\n")
    cgroups = checkout / "dengine/_system/cgroups.py"
    cgroups.write_text(cgroups.read_text().replace('"/proc"', '"."'))
    program = "import os, setup; os.sched_getaffinity = lambda _: range(64); print(setup.jobs())"
    assert int(python(checkout, "-c", program)) == jobs

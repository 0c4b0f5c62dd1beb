"""Builds the pure Python wheel, which has only the clients, into dist/: `make pure-wheel`.

It is tagged for Windows and macOS only, so pip still builds from source on a Linux for which there
is no compiled wheel. On macOS, pip prefers a compiled wheel, whose tags are more specific. 32-bit
Windows is left out, because msgspec has no wheels for it.
"""

import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
TAG = "py3-none-macosx_10_9_universal2.win_amd64.win_arm64"
DEPENDENCIES = ("click", "httptools", "msgspec", "rich")
NGHTTP2_LICENSE = "dengine/_core/http/nghttp2.LICENSE"
INCLUDED = re.compile(
    r"""dengine/(py\.typed | (
    __init__ | __main__ | _connect | _digest | _later | _preload | errors | version
    | (_api | _model | _values | cache | client)/.* | contrib/\w+
    | _machines/(__init__ | base | method | serialization | shapes | sources)
    | _security/(__init__ | tokens)
    | _system/(__init__ | addresses | backend | clock | exit_hooks | fork_hooks | hosts | pem
               | readiness | reasons | stdio | text | threads | tls_errors | unix | unpatched)
    | cli/(__init__ | admin | arguments | attach | credentials | output | progress
           | clusters | endpoints | exporting | importing
           | kv | lease | listing | lock | member | snapshot | status | token | transfer | watch)
    )\.py)""",
    re.VERBOSE,
)
SETUP = f"""
from setuptools import setup
from setuptools.command.bdist_wheel import bdist_wheel

class Tagged(bdist_wheel):
    def get_tag(self):
        return {tuple(TAG.split("-"))}

setup(cmdclass={{"bdist_wheel": Tagged}})
"""
BUILD = "import sys; from setuptools.build_meta import build_wheel; build_wheel(sys.argv[1])"


def includes(path: str) -> bool:
    """Return whether the wheel has this file of the repository."""
    return INCLUDED.fullmatch(path) is not None


def for_clients(pyproject: str) -> str:
    """Limit the server's dependencies to Linux, where this wheel is never installed.

    They are not removed, because uv and Poetry lock all systems from the metadata of one wheel.
    Also drop the license of libnghttp2, which this wheel does not bundle.
    """
    for requirement in tomllib.loads(pyproject)["project"]["dependencies"]:
        if re.split(r"[^\w-]", requirement)[0] not in DEPENDENCIES:
            pyproject = pyproject.replace(
                f'"{requirement}"', f"\"{requirement.partition(';')[0]}; sys_platform == 'linux'\""
            )
    return pyproject.replace(" AND MIT", "").replace(f', "{NGHTTP2_LICENSE}"', "")


def build(source: Path, out: Path) -> Path:
    """Build the wheel from a checkout or an unpacked sdist, and return its path in `out`."""
    files = [path.relative_to(source).as_posix() for path in (source / "dengine").rglob("*")]
    with tempfile.TemporaryDirectory(prefix="dengine-pure-") as directory:
        copy = Path(directory)
        for name in ("README.md", "LICENSE", *filter(includes, files)):
            (copy / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(source / name, copy / name)
        (copy / "pyproject.toml").write_text(for_clients((source / "pyproject.toml").read_text()))
        (copy / "setup.py").write_text(SETUP)
        done = subprocess.run(
            [sys.executable, "-c", BUILD, "dist"],
            cwd=copy,
            text=True,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )
        if done.returncode:
            sys.exit(done.stdout)
        out.mkdir(exist_ok=True)
        return Path(shutil.copy(next((copy / "dist").iterdir()), out))


if __name__ == "__main__":
    print(build(ROOT, ROOT / "dist").relative_to(ROOT))

"""The checks of `make release`: the sources before the build, and the packages after it.

The Makefile orders the steps. This module uses only the standard library, so that it can run before
anything is built.
"""

import argparse
import hashlib
import os
import platform
import re
import runpy
import shutil
import subprocess
import sys
import tarfile
import zipfile
from collections.abc import Iterator
from pathlib import Path

from tools import pure_wheel as pure

ROOT = Path(__file__).parent.parent
SUMS = "SHA256SUMS"
# The sdist holds all tracked files except NOT_PACKED, plus the files that setuptools generates.
NOT_PACKED = re.compile(
    r"(\.ci|benchmarks|site|tools)/|tests/(?!project/wheel_check\.py$)|\.git|Makefile$"
)
GENERATED = re.compile(
    r"PKG-INFO$|setup\.cfg$|dengine\.egg-info/|dengine-[^/]+\.dist-info/"
    r"|dengine\.libs/libnghttp2|dengine/_core/http/http2\.so$"
)
LIBRARY = "dengine/_core/compiled.so"
# The Python and glibc (2.36) versions of the Debian release in tools/guest.
IMAGE_PYTHON = "cp311"
IMAGE_GLIBC = 36
IMAGE_TOOLS = ("mmdebstrap", "qemu-system-x86_64", "mkfs.ext4", "dpkg-scanpackages", "unshare")


def git(root: Path, *arguments: str) -> list[str]:
    done = subprocess.run(["git", *arguments], cwd=root, text=True, capture_output=True)
    if done.returncode:
        sys.exit(f"a release requires a git checkout: {done.stderr.strip()}")
    return done.stdout.splitlines()


def version_of(root: Path) -> str:
    return str(runpy.run_path(str(root / "dengine" / "version.py"))["VERSION"])


def faults_of_sources(root: Path) -> Iterator[str]:
    version = version_of(root)
    heads = re.findall(r"^## (.*)", (root / "CHANGELOG.md").read_text(), re.MULTILINE)
    if heads[:1] != [version]:
        yield f"the version is {version}: CHANGELOG.md must begin with a section '## {version}'"
    for line in git(root, "status", "--porcelain", "--untracked-files=normal"):
        yield f"{line[3:]} is not committed: commit or revert the change"
    for tag in git(root, "tag", "--list", version, f"v{version}"):
        if tag not in git(root, "tag", "--points-at", "HEAD"):
            yield f"the tag {tag} names another commit: raise the version in dengine/version.py"


def faults_of_packages(root: Path) -> Iterator[str]:
    """Report packages with missing or extra files, compared with the commit."""
    name = f"dengine-{version_of(root)}"
    tracked = git(root, "ls-files")
    sdist = root / "dist" / f"{name}.tar.gz"
    wheels = sorted(root.glob(f"dist/{name}-*manylinux*.whl"))
    clients = root / "dist" / f"{name}-{pure.TAG}.whl"
    if not (sdist.exists() and wheels and clients.exists()):
        yield f"dist/ lacks {sdist.name}, a manylinux wheel or the pure wheel: run make wheels"
        return
    for other in sorted({*root.glob("dist/dengine-*")} - {sdist, clients, *wheels}):
        yield f"dist/{other.name} is no package of this release: remove it"
    with tarfile.open(sdist) as tar:
        held = {member.name.partition("/")[2] for member in tar if member.isfile()}
    yield from differences(sdist, held, {path for path in tracked if not NOT_PACKED.match(path)})
    installed = {path for path in tracked if path.startswith("dengine/")}
    installed = {LIBRARY if path.endswith(".pyx") else path for path in installed}
    for wheel in (*wheels, clients):
        with zipfile.ZipFile(wheel) as archive:
            held = {
                re.sub(r"\.cpython-[\w-]+\.so$", ".so", path)
                for path in archive.namelist()
                if not path.endswith("/")
            }
        wanted = {*filter(pure.includes, tracked)} if wheel == clients else installed
        yield from differences(wheel, held, wanted | {f"{name}.dist-info/licenses/LICENSE"})


def differences(package: Path, held: set[str], wanted: set[str]) -> Iterator[str]:
    for path in sorted(wanted - held):
        yield f"{package.name} lacks {path}: see MANIFEST.in, and package-data in pyproject.toml"
    for path in sorted(held - wanted):
        if not GENERATED.match(path):
            yield f"{package.name} holds {path}, which does not belong in it"


def image_skip_reason(root: Path) -> str:
    """Return why the image test is skipped, or "" if it runs."""
    if os.environ.get("IMAGE") == "0":
        return "IMAGE=0 was given"
    # The guest's dependencies are downloaded by this interpreter, for this machine.
    if (sys.implementation.cache_tag, platform.machine()) != ("cpython-311", "x86_64"):
        return "it needs Python 3.11 on x86-64"
    if not wheel_for_image(root):
        return f"dist/ has no {IMAGE_PYTHON} wheel for glibc 2.{IMAGE_GLIBC}"
    if os.geteuid() != 0:
        return "it needs root"
    if missing := [tool for tool in IMAGE_TOOLS if not shutil.which(tool)]:
        return f"it needs {', '.join(missing)}"
    if subprocess.run(["unshare", "--mount", "true"], capture_output=True).returncode:
        return "this machine does not allow namespaces"
    return ""


def wheel_for_image(root: Path) -> str | None:
    """Return a wheel that the guest can install. It is too slow to compile the sources."""
    for wheel in root.glob(f"dist/*-{IMAGE_PYTHON}-*_x86_64.whl"):
        if any(int(minor) <= IMAGE_GLIBC for minor in re.findall(r"manylinux_2_(\d+)", wheel.name)):
            return f"dist/{wheel.name}"
    return None


def seal(root: Path) -> str:
    """Zip the site, then write and return the checksums of dist/ in `sha256sum` format."""
    dist = root / "dist"
    shutil.make_archive(str(dist / f"site-{version_of(root)}"), "zip", root / "build" / "site")
    sums = "".join(
        f"{hashlib.sha256(file.read_bytes()).hexdigest()}  {file.name}\n"
        for file in sorted(dist.iterdir())
        if file.name != SUMS
    )
    (dist / SUMS).write_text(sums)
    return sums


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tools.release", description=__doc__)
    parser.add_argument("step", choices=["sources", "packages", "image", "seal"])
    step = parser.parse_args().step
    # Every step rechecks the sources, which may have changed during the previous step.
    faults = list(faults_of_sources(ROOT))
    if step != "sources":
        faults += faults_of_packages(ROOT)
    if faults:
        sys.exit("\n  ".join(["cannot release:", *faults]))
    if step == "image" and not image_skip_reason(ROOT):
        command = ["make", "guest", "ONLY=docker", f"PACKAGE={wheel_for_image(ROOT)}"]
        sys.exit(subprocess.call(command, cwd=ROOT))
    if step == "seal":
        commit = git(ROOT, "rev-parse", "--short", "HEAD")[0]
        print(f"{seal(ROOT)}dist/ has {version_of(ROOT)}, commit {commit}; nothing was published")
        if obstacle := image_skip_reason(ROOT):
            print(f"the image was NOT tested, because {obstacle}")


if __name__ == "__main__":
    main()

"""The checks of `make release`: of the sources before it builds, and of the packages afterwards.

Decides what may be released, and whether this machine can try the image. The Makefile has the order
of the steps. Only the standard library is used, so that the sources are checked before any build.
"""

import argparse
import hashlib
import os
import re
import runpy
import shutil
import subprocess
import sys
import tarfile
import zipfile
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).parent.parent
SUMS = "SHA256SUMS"
# The source distribution holds all files of the repository but these, and those of setuptools.
NOT_PACKED = re.compile(r"(\.ci|benchmarks|site)/|tests/(?!wheel_check\.py$)|\.git|Makefile$")
OF_SETUPTOOLS = re.compile(r"PKG-INFO$|setup\.cfg$|dengine\.egg-info/|dengine-[^/]+\.dist-info/")
# The Python and the C library (2.36) of the Debian in which tests/image does the steps.
IMAGE_PYTHON, IMAGE_GLIBC = "cp311", 36
IMAGE_TOOLS = ("debootstrap", "ip", "unshare")


def git(root: Path, *arguments: str) -> list[str]:
    done = subprocess.run(["git", *arguments], cwd=root, text=True, capture_output=True)
    if done.returncode:
        sys.exit(f"a release is made from a checkout of git, which says: {done.stderr.strip()}")
    return done.stdout.splitlines()


def version_of(root: Path) -> str:
    return str(runpy.run_path(str(root / "dengine" / "version.py"))["VERSION"])


def faults_of_sources(root: Path) -> Iterator[str]:
    version = version_of(root)
    heads = re.findall(r"^## (.*)", (root / "CHANGELOG.md").read_text(), re.MULTILINE)
    if heads[:1] != [version]:
        yield f"dengine/version.py says {version}: begin CHANGELOG.md with a section '## {version}'"
    for line in git(root, "status", "--porcelain", "--untracked-files=normal"):
        yield f"{line[3:]} is not committed: commit it, or take the change back"
    for tag in git(root, "tag", "--list", version, f"v{version}"):
        if tag not in git(root, "tag", "--points-at", "HEAD"):
            yield f"the tag {tag} names another commit: raise the version in dengine/version.py"


def faults_of_packages(root: Path) -> Iterator[str]:
    """A package holds the files of the commit that belong into it, and no others."""
    name, tracked = f"dengine-{version_of(root)}", git(root, "ls-files")
    sdist = root / "dist" / f"{name}.tar.gz"
    wheels = sorted(root.glob(f"dist/{name}-*manylinux*.whl"))
    if not sdist.exists() or not wheels:
        yield f"dist/ lacks {sdist.name} or a manylinux wheel of this version: run make wheels"
        return
    for other in sorted({*root.glob("dist/dengine-*")} - {sdist, *wheels}):
        yield f"dist/{other.name} is no package of this release: remove it"
    with tarfile.open(sdist) as tar:
        held = {member.name.partition("/")[2] for member in tar if member.isfile()}
    yield from differences(sdist, held, {path for path in tracked if not NOT_PACKED.match(path)})
    installed = {re.sub(r"\.pyx$", ".so", path) for path in tracked if path.startswith("dengine/")}
    for wheel in wheels:
        with zipfile.ZipFile(wheel) as archive:
            held = {re.sub(r"\.cpython-[\w-]+\.so$", ".so", path) for path in archive.namelist()
                    if not path.endswith("/")}
        yield from differences(wheel, held, installed | {f"{name}.dist-info/licenses/LICENSE"})


def differences(package: Path, held: set[str], wanted: set[str]) -> Iterator[str]:
    for path in sorted(wanted - held):
        yield f"{package.name} lacks {path}: see MANIFEST.in, and package-data in pyproject.toml"
    for path in sorted(held - wanted):
        if not OF_SETUPTOOLS.match(path):
            yield f"{package.name} holds {path}, which does not belong into it"


def obstacle_to_image() -> str:
    """Why the steps of the image are left out; "" if they are done."""
    if os.environ.get("IMAGE") == "0":
        return "IMAGE=0 was given"
    if os.geteuid() != 0:
        return "that needs root"
    if missing := [tool for tool in IMAGE_TOOLS if not shutil.which(tool)]:
        return f"that needs {', '.join(missing)}"
    if subprocess.run(["unshare", "--mount", "--net", "true"], capture_output=True).returncode:
        return "this machine allows no namespaces"
    return ""


def package_for_image(root: Path) -> str:
    """A wheel that fits saves compiling once more; "." stands for the sources."""
    for wheel in root.glob(f"dist/*-{IMAGE_PYTHON}-*.whl"):
        if any(int(minor) <= IMAGE_GLIBC for minor in re.findall(r"manylinux_2_(\d+)", wheel.name)):
            return f"dist/{wheel.name}"
    return "."


def seal(root: Path) -> str:
    """Packs the site, and writes the checksums of all files as `sha256sum --check` reads them."""
    dist = root / "dist"
    shutil.make_archive(str(dist / f"site-{version_of(root)}"), "zip", root / "build" / "site")
    sums = "".join(f"{hashlib.sha256(file.read_bytes()).hexdigest()}  {file.name}\n"
                   for file in sorted(dist.iterdir()) if file.name != SUMS)
    (dist / SUMS).write_text(sums)
    return sums


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.release", description=__doc__)
    parser.add_argument("step", choices=["sources", "packages", "image", "seal"])
    step = parser.parse_args().step
    # Each step looks at the sources, because they may have changed during the one before.
    faults = [*faults_of_sources(ROOT), *(faults_of_packages(ROOT) if step != "sources" else ())]
    if faults:
        sys.exit("\n  ".join(["this cannot be released:", *faults]))
    if step == "image" and not obstacle_to_image():
        sys.exit(subprocess.call(["make", "image", f"PACKAGE={package_for_image(ROOT)}"], cwd=ROOT))
    if step == "seal":
        commit = git(ROOT, "rev-parse", "--short", "HEAD")[0]
        print(f"{seal(ROOT)}dist/ has {version_of(ROOT)}, commit {commit}; nothing was published")
        if obstacle := obstacle_to_image():
            print(f"the image was NOT tried, because {obstacle}")


if __name__ == "__main__":
    main()

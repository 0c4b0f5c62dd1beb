"""Cross-compiles the wheel, and installs it with the tests in the root of an arm64 Debian."""

import os
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
WORK = ROOT / "build" / "arm"
SYSTEM = WORK / "root"
SOURCE = WORK / "source"
TREE = SYSTEM / "src"  # the checkout without its package
DEBIAN = "bookworm"
PYTHON = "3.11"  # of that Debian
GLIBC = 36  # the minor version
PACKAGES = (
    "python3,libpython3-dev,libnghttp2-dev,libstdc++6,tzdata,base-passwd,busybox-static,"
    "dash,coreutils,findutils,grep,sed,mawk,util-linux,mount,make,curl,nginx-light,"
    "e2fsprogs,btrfs-progs,iproute2,nftables"
)
CONFIGURATION = "_sysconfigdata__aarch64-linux-gnu"


def run(*command: object, folder: Path = ROOT, **environment: str) -> None:
    subprocess.run([*map(str, command)], cwd=folder, check=True, env=os.environ | environment)


def unpack(suite: str, packages: str, folder: Path) -> None:
    """Extract Debian's packages with their dependencies, unless that has been done."""
    if not folder.exists():
        new = folder.with_suffix(".new")
        shutil.rmtree(new, ignore_errors=True)
        folder.parent.mkdir(parents=True, exist_ok=True)
        options = "--quiet", "--variant=extract", "--arch=arm64", f"--include={packages}"
        run("mmdebstrap", *options, suite, new)
        new.rename(folder)


def make_system() -> None:
    if sysconfig.get_python_version() != PYTHON:
        sys.exit(f"cross-compiling needs Python {PYTHON}, the version of Debian {DEBIAN}")
    unpack(DEBIAN, PACKAGES, SYSTEM)
    # What the packages' own scripts would have made.
    for name in ("passwd", "group"):
        shutil.copy(SYSTEM / f"usr/share/base-passwd/{name}.master", SYSTEM / "etc" / name)
    (SYSTEM / "etc/hosts").write_text("127.0.0.1 localhost\n")
    for name in ("proc", "sys", "run", "root"):
        (SYSTEM / name).mkdir(exist_ok=True)
    awk = SYSTEM / "usr/bin/awk"
    if not awk.is_symlink():
        awk.symlink_to("mawk")
    (SYSTEM / "tmp").chmod(0o1777)
    library = SYSTEM / f"usr/lib/python{PYTHON}"
    run(sys.executable, "-m", "compileall", "-qq", "-s", SYSTEM, "-p", "/", library)


def build_wheel() -> Path:
    """Build the wheel and the simulator in a copy of the sources."""
    listed = subprocess.check_output(["git", "ls-files", "-coz", "--exclude-standard"], cwd=ROOT)
    for name in os.fsdecode(listed).split("\0")[:-1]:
        if (ROOT / name).exists():
            (SOURCE / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(ROOT / name, SOURCE / name)
    settings = WORK / "sysconfig"
    settings.mkdir(exist_ok=True)
    shutil.copy(SYSTEM / f"usr/lib/python{PYTHON}/{CONFIGURATION}.py", settings)
    cross = {
        "_PYTHON_HOST_PLATFORM": "linux-aarch64",
        "_PYTHON_SYSCONFIGDATA_NAME": CONFIGURATION,
        "PYTHONPATH": str(settings),
        "CC": f"aarch64-linux-gnu-gcc --sysroot={SYSTEM} -I{SYSTEM}/usr/include/python{PYTHON}",
        "DENGINE_BUILD": "release",
    }
    for old in (SOURCE / "dist", WORK / "dist"):
        shutil.rmtree(old, ignore_errors=True)
    run(sys.executable, "-m", "build", "--no-isolation", "--wheel", "-q", folder=SOURCE, **cross)
    simulator = {"DENGINE_MODULES": "", "DENGINE_TESTS": "sim/* torture/*"}
    run(sys.executable, "setup.py", "-q", "build_ext", "-i", folder=SOURCE, **cross, **simulator)
    run(
        *(sys.executable, "-m", "auditwheel", "repair", "--wheel-dir", WORK / "dist"),
        *(SOURCE / "dist").iterdir(),
        AUDITWHEEL_LD_LIBRARY_PATH=f"{SYSTEM}/usr/lib/aarch64-linux-gnu:{SYSTEM}/lib/aarch64-linux-gnu",
        PATH=f"{Path(sys.executable).parent}:{os.environ['PATH']}",  # for patchelf
    )
    [wheel] = (WORK / "dist").iterdir()
    return wheel


def install(wheel: Path) -> None:
    site = SYSTEM / f"usr/local/lib/python{PYTHON}/dist-packages"
    for old in (site, TREE):
        shutil.rmtree(old, ignore_errors=True)
    tags = ["manylinux2014", *(f"manylinux_2_{minor}" for minor in range(17, GLIBC + 1))]
    run(
        *(sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check"),
        *(f"--platform={tag}_aarch64" for tag in tags),
        *("--only-binary=:all:", "--no-warn-conflicts", "--target", site, f"{wheel}[test]"),
    )
    left_out = {"dengine", "dengine.egg-info", "build", "dist"}
    shutil.copytree(
        SOURCE, TREE, ignore=lambda folder, _: left_out if folder == str(SOURCE) else ()
    )

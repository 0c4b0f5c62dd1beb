"""Cross-builds the wheel for aarch64 into dist/, and tests it under emulation. Needs root.

    python -m tools.arm [PART...]

user      the README's examples, the contract suite, the scenarios and a failover
mixed     a cluster of x86-64 and ARM nodes, and data that moves between them
kernel    the mapped log, returning memory and direct reads, on a kernel with 16 KiB pages

Everything that it downloads and builds stays in build/arm for the next run.

It needs Python 3.11 and Linux 6.7, and names the packages that are missing. The wheel is copied to
dist/ only if the tests pass.

Under emulation, TEST_SLOWDOWN multiplies the limits at which a test counts as hanging, and tests
that bound real time are left out. Under qemu's user mode, a revision may jump after kill -9, and
shared stores read through the socket. `kernel` shows that neither happens on an ARM kernel.
"""

import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable

from tools.arm import build, emulators

NEEDED = {
    "mmdebstrap": "mmdebstrap",
    "aarch64-linux-gnu-gcc": "gcc-aarch64-linux-gnu libc6-dev-arm64-cross",
    "qemu-aarch64-static": "qemu-user-static",
    "qemu-system-aarch64": "qemu-system-arm",
    "cpio": "cpio",
    "ip": "iproute2",
    "mkfs.ext4": "e2fsprogs",
}
SLOWDOWN = "40"
PYTEST = f"cd /src && DENGINE_CI=1 TEST_SLOWDOWN={SLOWDOWN} python3 -m pytest --durations=10"
IN_USER_MODE = (
    "tests/project/test_docs.py::test_examples[README.md]",
    "tests/core/test_crc.py",
    "tests/contract",
    "tests/scenarios",
    "tests/node/test_cluster.py",
    "tests/shared/test_direct.py::test_dead_node_is_not_read",  # it has no robust futexes
)
ON_KERNEL = (
    "tests/store/test_mapped_log.py",
    "tests/store/test_memory.py",
    "tests/core/test_slabs.py",
    "tests/shared/test_memory.py",
    "tests/shared/test_direct.py",
)


def user() -> bool:
    options = f"-m 'not timing' --numprocesses {os.cpu_count()} --dist worksteal"
    grpc = "python3 -c 'import dengine._core.http.http2'"  # with the library in the wheel
    return emulators.in_user_mode(f"{grpc} && {PYTEST} {options} {' '.join(IN_USER_MODE)}")


def mixed() -> bool:
    command = [sys.executable, "-m", "pytest", "tests/campaigns/arm/mixed.py"]
    environment = os.environ | {"TEST_SLOWDOWN": SLOWDOWN}
    return subprocess.run(command, cwd=build.ROOT, env=environment).returncode == 0


def kernel() -> bool:
    is_16k = "python3 -c 'import mmap; assert mmap.PAGESIZE == 16384'"
    return emulators.on_kernel(f"{is_16k} && {PYTEST} -vv --color=no {' '.join(ON_KERNEL)}")


PARTS: dict[str, Callable[[], bool]] = {"kernel": kernel, "mixed": mixed, "user": user}


def main(names: list[str]) -> int:
    if not {*names} <= {*PARTS}:
        sys.exit(__doc__)
    if os.geteuid() != 0:
        sys.exit("this needs root; run: sudo make arm")
    os.environ["PATH"] += ":/usr/sbin"
    if missing := [packages for tool, packages in NEEDED.items() if not shutil.which(tool)]:
        sys.exit(f"not installed: apt install {' '.join(missing)}")
    began = time.monotonic()
    build.make_system()
    wheel = build.build_wheel()
    build.install(wheel)
    results = [f"{wheel.name}: built in {time.monotonic() - began:.0f} s"]
    failed = []
    for name in names or PARTS:
        began = time.monotonic()
        if not PARTS[name]():
            failed.append(name)
        outcome = "FAILED" if name in failed else "passed"
        results.append(f"{name}: {outcome} in {time.monotonic() - began:.0f} s")
    print(*results, sep="\n")
    if failed:
        return 1
    (build.ROOT / "dist").mkdir(exist_ok=True)
    shutil.copy(wheel, build.ROOT / "dist")
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

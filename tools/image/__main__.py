"""Builds the Dockerfile's image and tests it. Run as root on Debian.

The image must run as an unprivileged user with only the volume writable, pass its health check,
read settings from the environment, stop on its stop signal, and keep its data across restarts. The
node runs in a network namespace that has only loopback.
"""

import argparse
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.cluster import ROOT, eventually
from tools.image.build import Image, base, build, unshared

NEEDED = {"debootstrap": "debootstrap", "ip": "iproute2", "unshare": "util-linux"}
START_S, STOP_S = 60.0, 20.0
# Mounts the root read-only, as a container engine would, with the volume inside it.
PREPARE = """set -e
ip link set lo up
mount --bind "$1" "$1"
mount --bind "$2" "$1$3"
mount -o remount,bind,ro "$1"
mount -t proc proc "$1/proc"
shift 3
exec "$@"
"""


class Container:
    """Runs an image's entry point as PID 1 with a volume, as a container engine would."""

    def __init__(self, image: Image, volume: Path, **settings: str) -> None:
        self.image = image
        words = image.instructions["ENTRYPOINT"].words + image.instructions["CMD"].words
        inside = [
            "sh",
            "-c",
            PREPARE,
            "sh",
            str(image.root),
            str(volume),
            image.instructions["VOLUME"].text,
            *image.command(*words, **settings),
        ]
        self.outer = subprocess.Popen(
            ["unshare", "--mount", "--pid", "--net", "--fork", "--kill-child", *inside]
        )
        self.settings = settings

    @property
    def node(self) -> int:
        """The node's process ID, or 0 if it has not started."""
        pid = self.outer.pid
        return int(Path(f"/proc/{pid}/task/{pid}/children").read_text() or 0)

    def run(self, *words: str) -> "subprocess.CompletedProcess[str]":
        """Run a command in the container, like `docker exec`."""
        enter = ["nsenter", f"--target={self.node}", "--mount", "--net", "--pid"]
        return subprocess.run(
            [*enter, *self.image.command(*words, **self.settings)],
            text=True,
            capture_output=True,
            timeout=START_S,
        )

    def healthy(self) -> bool:
        assert self.outer.poll() is None, f"the node exited with status {self.outer.returncode}"
        check = self.image.instructions["HEALTHCHECK"].words
        return bool(self.node and not self.run(*check).returncode)

    def stop(self) -> int:
        os.kill(self.node, signal.Signals[self.image.instructions["STOPSIGNAL"].text])
        return self.outer.wait(STOP_S)


@contextmanager
def running(image: Image, volume: Path, **settings: str) -> Iterator[Container]:
    container = Container(image, volume, **settings)
    try:
        eventually("the health check succeeds", container.healthy, START_S)
        yield container
        assert container.stop() == 0
    finally:
        container.outer.kill()
        container.outer.wait()


def use(image: Image, volume: Path) -> None:
    """Run two containers in sequence on one volume, the second with different settings."""
    with running(image, volume) as first:
        status = Path(f"/proc/{first.node}/status").read_text().splitlines()
        assert "Uid:\t10001\t10001\t10001\t10001" in status, "the node does not run as user 10001"
        assert first.run("dengine", "put", "key", "value").returncode == 0
        print(first.run("dengine", "status").stdout)
    moved = {"DENGINE__HTTP__HEALTH_PORT": "10009", "DENGINE_HEALTH": "http://127.0.0.1:10009"}
    with running(image, volume, **moved) as second:
        assert second.run("dengine", "get", "key").stdout == "value"


def inspect_image(image: Image, debian: Path) -> None:
    """Check that the image has no compiler and no pip, and print its size over the base image."""
    for tool in ("cc", "gcc", "pip"):
        found = subprocess.run(
            [*unshared(image), *image.command("sh", "-c", f"command -v {tool}")],
            capture_output=True,
            text=True,
        ).stdout
        assert not found, f"{tool} is in the image: {found}"
    sizes = [
        int(
            subprocess.run(
                ["du", "--summarize", "--block-size=1M", str(root)],
                check=True,
                capture_output=True,
                text=True,
            ).stdout.split()[0]
        )
        for root in (image.root, debian)
    ]
    print(f"{sizes[0] - sizes[1]} MiB more than the base image")


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tools.image", description=__doc__)
    parser.add_argument("--package", default=".", help="a wheel in dist/ (default: the sources)")
    parser.add_argument("--base", type=Path, help="directory in which to cache the base image")
    options = parser.parse_args()
    if os.geteuid() != 0:
        sys.exit("chroot requires root; run: sudo make image")
    if missing := [package for tool, package in NEEDED.items() if not shutil.which(tool)]:
        sys.exit(f"not installed: apt install {' '.join(missing)}")
    with tempfile.TemporaryDirectory(prefix="dengine-image-") as name:
        scratch = Path(name)
        debian = base(options.base or scratch / "debian")
        image = build(ROOT, debian, scratch, {"PACKAGE": options.package})
        inspect_image(image, debian)
        volume = scratch / "volume"  # a new volume starts as a copy of its mount point
        subprocess.run(
            ["cp", "--archive", f"{image.root}{image.instructions['VOLUME'].text}", str(volume)],
            check=True,
        )
        use(image, volume)
    print("the image works")


if __name__ == "__main__":
    main()

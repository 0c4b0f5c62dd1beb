"""`python -m tests.image`, as root on Debian: builds the image of the Dockerfile and uses it.

Decides what the image has to do: serve as an unprivileged user who can write nothing but the
volume, tell the health check, take settings from the environment, stop when it is asked to, and
have its data again after that. The node has a network of its own, with nothing but loopback.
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

from tests.image.build import Image, base, build, unshared
from tests.support.cluster import ROOT, eventually

NEEDED = {"debootstrap": "debootstrap", "ip": "iproute2", "unshare": "util-linux"}
START_S, STOP_S = 60.0, 20.0
# The root as a container with a read-only file system has it, and the volume in its place.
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
    """The entry point of an image, as an engine would start it: process 1, with a volume."""

    def __init__(self, image: Image, volume: Path, **settings: str) -> None:
        self.image = image
        words = image.says["ENTRYPOINT"].words + image.says["CMD"].words
        inside = ["sh", "-c", PREPARE, "sh", str(image.root), str(volume),
                  image.says["VOLUME"].text, *image.command(*words, **settings)]
        self.outer = subprocess.Popen(["unshare", "--mount", "--pid", "--net", "--fork",
                                       "--kill-child", *inside])
        self.settings = settings

    @property
    def node(self) -> int:
        """0: it has not begun."""
        pid = self.outer.pid
        return int(Path(f"/proc/{pid}/task/{pid}/children").read_text() or 0)

    def run(self, *words: str) -> "subprocess.CompletedProcess[str]":
        """What `docker exec` does."""
        enter = ["nsenter", f"--target={self.node}", "--mount", "--net", "--pid"]
        return subprocess.run([*enter, *self.image.command(*words, **self.settings)], text=True,
                              capture_output=True, timeout=START_S)

    def healthy(self) -> bool:
        assert self.outer.poll() is None, f"it ended with status {self.outer.returncode}"
        return bool(self.node and not self.run(*self.image.says["HEALTHCHECK"].words).returncode)

    def stop(self) -> int:
        os.kill(self.node, signal.Signals[self.image.says["STOPSIGNAL"].text])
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
    """Two lives of one volume; the second one has other settings."""
    with running(image, volume) as first:
        status = Path(f"/proc/{first.node}/status").read_text().splitlines()
        assert "Uid:\t10001\t10001\t10001\t10001" in status, "it is not the user 10001"
        assert first.run("dengine", "put", "key", "value").returncode == 0
        print(first.run("dengine", "status").stdout)
    moved = {"DENGINE__HTTP__HEALTH_PORT": "10009", "DENGINE_HEALTH": "http://127.0.0.1:10009"}
    with running(image, volume, **moved) as second:
        assert second.run("dengine", "get", "key").stdout == "value"


def look(image: Image, debian: Path) -> None:
    """No compiler, no pip, and how much the image has that its base has not."""
    for tool in ("cc", "gcc", "pip"):
        found = subprocess.run([*unshared(image), *image.command("sh", "-c", f"command -v {tool}")],
                               capture_output=True, text=True).stdout
        assert not found, f"{tool} is in the image: {found}"
    sizes = [int(subprocess.run(["du", "--summarize", "--block-size=1M", str(root)], check=True,
                                capture_output=True, text=True).stdout.split()[0])
             for root in (image.root, debian)]
    print(f"{sizes[0] - sizes[1]} MiB more than the base image")


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.image", description=__doc__)
    parser.add_argument("--package", default=".", help="a wheel in dist/; by default the sources")
    parser.add_argument("--base", type=Path, help="where the base image is kept for the next time")
    options = parser.parse_args()
    if os.geteuid() != 0:
        sys.exit("only root may change into another root: sudo make image")
    if missing := [package for tool, package in NEEDED.items() if not shutil.which(tool)]:
        sys.exit(f"not installed: apt install {' '.join(missing)}")
    with tempfile.TemporaryDirectory(prefix="dengine-image-") as name:
        scratch = Path(name)
        debian = base(options.base or scratch / "debian")
        image = build(ROOT, debian, scratch, {"PACKAGE": options.package})
        look(image, debian)
        volume = scratch / "volume"     # a new volume gets what the image has in its place
        subprocess.run(["cp", "--archive", f"{image.root}{image.says['VOLUME'].text}",
                        str(volume)], check=True)
        use(image, volume)
    print("the image works")


if __name__ == "__main__":
    main()

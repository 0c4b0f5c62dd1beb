"""Builds an image as a directory by executing a Dockerfile without a container engine.

Steps run under chroot, in namespaces whose mounts disappear afterwards. The base image is Debian
with Python, created by debootstrap. The build uses the host's network.
"""

import os
import shutil
import subprocess
from dataclasses import dataclass, field
from pathlib import Path

from tools.image.dockerfile import Step, context, expand, steps

DEBIAN = "bookworm"
PACKAGES = "ca-certificates,libpython3-dev,python3-venv"  # as in python:slim
# Network settings passed through from the host, like the build arguments of a container engine.
NETWORK = ("http_proxy", "https_proxy", "no_proxy", "PIP_INDEX_URL", "PIP_DEFAULT_TIMEOUT")
CERTIFICATES = "/etc/ssl/certs/ca-certificates.crt"
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


@dataclass
class Image:
    root: Path
    environment: dict[str, str] = field(default_factory=lambda: {"PATH": PATH})
    folder: str = "/"
    user: str = "0:0"
    instructions: dict[str, Step] = field(default_factory=dict)  # CMD, ENTRYPOINT, EXPOSE, ...

    def command(self, *words: str, **more: str) -> list[str]:
        """Return the command that runs `words` in this root with its user and environment."""
        variables = [f"{name}={value}" for name, value in {**self.environment, **more}.items()]
        return [
            "chroot",
            f"--userspec={self.user}",
            "--groups=",
            str(self.root),
            "env",
            "--ignore-environment",
            f"--chdir={self.folder}",
            *variables,
            *words,
        ]


def base(folder: Path) -> Path:
    """Create the base image in `folder` unless it exists, and return its path."""
    if not (folder / "usr").exists():
        print(f"-- debootstrap {DEBIAN}", flush=True)
        subprocess.run(
            ["debootstrap", "--variant=minbase", f"--include={PACKAGES}", DEBIAN, str(folder)],
            check=True,
            stdout=subprocess.DEVNULL,
        )
        shutil.copy(CERTIFICATES, f"{folder}{CERTIFICATES}")
    return folder


def build(checkout: Path, debian: Path, scratch: Path, arguments: dict[str, str]) -> Image:
    """Build all stages and return the last."""
    stages: dict[str, Image] = {}
    given: dict[str, str] = {}
    image = Image(scratch)
    for step in steps(checkout / "Dockerfile"):
        print(f"-- {step.name} {step.text}", flush=True)
        if step.name == "FROM":
            name = step.words[-1] if "AS" in step.words else "last"
            image = stages[name] = Image(scratch / name)
            subprocess.run(
                ["cp", "--archive", "--reflink=auto", str(debian), str(image.root)], check=True
            )
        elif step.name == "ARG":
            name, _, default = step.text.partition("=")
            given[name] = arguments.get(name, default)
        elif step.name == "RUN":
            run(image, step.text, given)
        elif step.name == "COPY":
            copy(image, step, checkout, stages)
        else:
            record(image, step)
    return image


def run(image: Image, text: str, given: dict[str, str]) -> None:
    shutil.copy("/etc/resolv.conf", image.root / "etc")
    network = {name: os.environ[name] for name in NETWORK if name in os.environ}
    command = image.command("/bin/sh", "-c", text, PIP_CERT=CERTIFICATES, **given, **network)
    subprocess.run([*unshared(image), *command], check=True)


def unshared(image: Image, *more: str) -> list[str]:
    """Return the prefix that runs a command in new PID and mount namespaces."""
    return [
        "unshare",
        "--mount",
        "--pid",
        "--fork",
        "--kill-child",
        *more,
        f"--mount-proc={image.root}/proc",
    ]


def copy(image: Image, step: Step, checkout: Path, stages: dict[str, Image]) -> None:
    source, target = step.words
    place = image.root / Path(image.folder, target).relative_to("/")
    place.parent.mkdir(parents=True, exist_ok=True)
    if "from" in step.flags:
        origin = stages[step.flags["from"]].root / source.lstrip("/")
        subprocess.run(["cp", "--archive", str(origin), str(place)], check=True)
        return
    sent = [path for path in context(checkout) if path.is_relative_to(checkout / source)]
    if not sent:
        raise FileNotFoundError(f"COPY {source}: .dockerignore excludes all of its files")
    for path in sent:
        inner = path.relative_to(checkout / source)
        (place / inner).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(path, place / inner)


def record(image: Image, step: Step) -> None:
    """Record an instruction that only affects later steps or how the image runs."""
    if step.name == "ENV":
        for word in step.words:
            name, _, value = word.partition("=")
            image.environment[name] = expand(value, image.environment)
    elif step.name == "WORKDIR":
        image.folder = step.text
        (image.root / step.text.lstrip("/")).mkdir(parents=True, exist_ok=True)
    elif step.name == "USER":
        image.user = step.text
    image.instructions[step.name] = step

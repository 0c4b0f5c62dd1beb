"""Makes the guest's disk, boots it under QEMU, and runs shell commands in it."""

import select
import shutil
import subprocess
import time
from pathlib import Path

from dengine.version import VERSION

IMAGE = f"dengine:{VERSION}"
HERE = Path(__file__).parent
CHECKOUT = HERE.parents[1]
HANG_S = 1800  # of the host's time, for one command; the longest is `docker build`
WAIT_S = 120  # of the guest's time, for a condition
# With -icount, the guest's clock advances by 1 ns per instruction. Its timeouts are then those of a
# slow machine, however busy the host is.
QEMU = """qemu-system-x86_64 -accel tcg -icount shift=0 -cpu Westmere,+rdrand -smp 1 -m 3G
    -nodefaults -display none -nic none -no-reboot -device nvme,drive=disk,serial=1"""
KERNEL = "root=/dev/nvme0n1 rw console=ttyS0 panic=-1 mitigations=off systemd.getty_auto=no"


class Guest:
    """A machine with one shell, of an ordinary user who may use sudo."""

    def __init__(self, root: Path, disk: Path) -> None:
        self.root = root
        self.disk = disk

    def boot(self) -> None:
        self.qemu = subprocess.Popen(
            [
                *QEMU.split(),
                *("-kernel", str(next(self.root.glob("boot/vmlinuz-*"))), "-append", KERNEL),
                *("-drive", f"id=disk,if=none,format=raw,file={self.disk}"),
                *("-serial", f"file:{self.root.parent}/console.log", "-serial", "stdio"),
            ],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            bufsize=0,
        )
        self.result("the boot")

    def power_off(self) -> str:
        """Stop the machine without notice, and return the output that has not been read."""
        self.qemu.kill()
        output, _ = self.qemu.communicate()
        return output.decode()

    def run(self, command: str) -> str:
        """Run a command that must succeed, and return its output and its error output."""
        self.send(command)
        return self.result(command)

    def until(self, condition: str) -> str:
        """Repeat a command until it succeeds, and return its last output."""
        return self.run(
            f"(end=$((SECONDS + {WAIT_S})); until out=$({{ {condition}; }} 2>&1); do "
            '((SECONDS < end)) || { echo "$out"; exit 1; }; sleep 0.5; done; echo "$out")'
        )

    def send(self, command: str) -> None:
        assert self.qemu.stdin
        self.qemu.stdin.write(command.encode() + b"\0")

    def result(self, command: str) -> str:
        output = ""
        deadline = time.monotonic() + HANG_S
        while not (line := self.line(deadline)).startswith("\0"):
            output += line
        status = line.strip("\0\n")
        assert status == "0", f"status {status} from: {command}\n{output.strip()}"
        return output.strip()

    def line(self, deadline: float) -> str:
        assert self.qemu.stdout
        line = b""
        while not line.endswith(b"\n"):
            left = max(deadline - time.monotonic(), 0)
            if not select.select([self.qemu.stdout], [], [], left)[0]:
                raise TimeoutError("the guest hangs; see console.log")
            if not (byte := self.qemu.stdout.read(1)):
                raise EOFError("the guest has stopped; see console.log")
            line += byte
        return line.decode(errors="replace")


def make_disk(root: Path, wheel: Path, disk: Path, kubernetes: Path | None) -> None:
    """Write `root` to a disk, with dengine in the user's home, and a checkout for the image.

    `kubernetes` is the directory of its programs, if pods are to run.
    """
    tree = disk.with_name("tree")
    subprocess.run(["cp", "--archive", "--link", root, tree], check=True)
    checkout = tree / "home/user/dengine"
    for name in ("Dockerfile", ".dockerignore", "config/container.toml"):
        (checkout / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(CHECKOUT / name, checkout / name)
    (checkout / "dist").mkdir()
    shutil.copy(wheel, checkout / "dist")
    for name in ("fill.py", "load.py", "kubernetes.sh"):
        shutil.copy(HERE / name, tree / "srv")
    if kubernetes is not None:
        for program in (*kubernetes.glob("kube*"), kubernetes / "coredns"):
            shutil.copy(program, tree / "usr/bin")
        subprocess.run([HERE / "images.sh", tree, IMAGE], check=True, stdout=subprocess.DEVNULL)
    shutil.copy(HERE / "shell.service", tree / "etc/systemd/system")
    install = """systemctl --quiet add-wants multi-user.target shell.service
        cd /home/user
        python3 -m venv venv
        venv/bin/pip install --quiet "$PWD"/dengine/dist/*.whl
        chmod --recursive go= dengine
        chown --recursive user: dengine venv"""
    path = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin"}
    subprocess.run(["chroot", tree, "sh", "-ec", install], check=True, env=path)
    subprocess.run(["mkfs.ext4", "-q", "-d", tree, disk, "16G"], check=True, env=path)
    shutil.rmtree(tree)

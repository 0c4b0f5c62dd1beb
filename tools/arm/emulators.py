"""Runs a shell command in the arm64 root: under qemu's user mode, or on an ARM kernel."""

import lzma
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tools.arm.build import SYSTEM, WORK, run, unpack

ENVIRONMENT = "env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root LANG=C.UTF-8"
# The handler is registered in a binfmt_misc of this user namespace, which needs Linux 6.7.
ENTER = f"""set -e
mount -t binfmt_misc none /proc/sys/fs/binfmt_misc
cat /usr/lib/binfmt.d/qemu-aarch64.conf > /proc/sys/fs/binfmt_misc/register
ip link set lo up
mount -t proc proc "$1/proc"
mount --rbind /dev "$1/dev"
mount --bind "$2" "$1/tmp"
exec chroot "$1" {ENVIRONMENT} sh -c "$3"
"""
KERNEL = WORK / "kernel"
MODULES = ("virtio_mmio", "virtio_blk", "crc32c_generic", "ext4", "loop", "btrfs")
INIT = f"""#!/busybox sh
for module in /*.ko; do /busybox insmod $module; done
/busybox mount -t devtmpfs none /dev
/busybox mount -t ext4 /dev/vda /root
/busybox mount --move /dev /root/dev
exec /busybox switch_root /root /bin/sh -c '
    mount -t proc proc /proc; mount -t sysfs sys /sys; mount -t cgroup2 none /sys/fs/cgroup
    mkdir /dev/shm; mount -t tmpfs shm /dev/shm; busybox ip link set lo up
    {ENVIRONMENT} sh /command; echo "exit status $?"; busybox poweroff -f'
"""
LIMIT_S = 7200


def in_user_mode(command: str) -> bool:
    """Return whether it succeeded. Its namespaces have only loopback, and end with it."""
    namespaces = "unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"
    with tempfile.TemporaryDirectory(prefix="dengine-arm-") as scratch:
        Path(scratch).chmod(0o1777)
        inner = [*namespaces, "sh", "-c", ENTER, "sh", str(SYSTEM), scratch, command]
        # `unshare` can map only one user by itself, but Nginx and some tests change theirs.
        waiting = ["unshare", "--user", "sh", "-c", 'echo; read _; exec "$@" >&2', "sh", *inner]
        with subprocess.Popen(waiting, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
            assert process.stdout is not None
            process.stdout.readline()
            for name in ("uid_map", "gid_map"):
                Path(f"/proc/{process.pid}/{name}").write_text("0 0 65536")
            process.communicate(b"\n")
    return process.returncode == 0


def on_kernel(command: str) -> bool:
    """Return whether it succeeded, in a guest with 16 KiB pages, ext4 and no network."""
    unpack("trixie", "linux-image-arm64-16k", KERNEL)
    [kernel] = KERNEL.glob("boot/vmlinuz-*")
    with tempfile.TemporaryDirectory(prefix="dengine-arm-") as name:
        disk = Path(name, "disk")
        initrd = Path(name, "initrd")
        has_succeeded = False
        (SYSTEM / "command").write_text(command)
        run("mkfs.ext4", "-q", "-d", SYSTEM, disk, "8G")
        make_initrd(Path(name, "files"), initrd)
        options = (
            f"-M virt -cpu cortex-a76 -smp 2 -m 4G -nic none -nographic -no-reboot "
            f"-drive if=none,id=disk,format=raw,cache=unsafe,file={disk} "
            f"-device virtio-blk-device,drive=disk -initrd {initrd}"
        )
        qemu = ["timeout", str(LIMIT_S), "qemu-system-aarch64", *options.split()]
        qemu += ["-kernel", str(kernel), "-append", "console=ttyAMA0 quiet panic=-1"]
        with subprocess.Popen(qemu, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as guest:
            for line in guest.stdout or ():
                text = line.decode(errors="replace").rstrip()
                print(text, file=sys.stderr)
                if text == "exit status 0":
                    has_succeeded = True
    return has_succeeded


def make_initrd(folder: Path, initrd: Path) -> None:
    """Debian's kernel needs modules for its disk. They are numbered in the order of loading."""
    available = {p.name.partition(".")[0].replace("-", "_"): p for p in KERNEL.rglob("*.ko.xz")}
    modules: dict[str, bytes] = {}

    def add(name: str) -> None:
        if name in available and name not in modules:  # or else it is built in
            code = lzma.decompress(available[name].read_bytes())
            for needed in re.findall(rb"\0depends=([^\0]*)", code)[0].decode().split(","):
                add(needed.replace("-", "_"))
            modules[name] = code

    for name in MODULES:
        add(name)
    for name in ("dev", "root"):
        (folder / name).mkdir(parents=True)
    for number, (name, code) in enumerate(modules.items()):
        (folder / f"{number:02}-{name}.ko").write_bytes(code)
    shutil.copy(SYSTEM / "bin/busybox", folder)
    (folder / "init").write_text(INIT)
    (folder / "init").chmod(0o755)
    run("sh", "-c", 'find . | cpio --quiet -o -H newc > "$0"', initrd, folder=folder)

"""Simulates power cuts with an ext4 image on a loop device, mounted for a single node.

FS_IOC_SHUTDOWN without a journal flush drops unsynced data and makes every later call on the file
system fail. Remounting shows what reached the disk. This does not model a device that ignores cache
flushes. The mount and its loop device disappear with the node's mount namespace.
"""

import errno
import fcntl
import os
import signal
import struct
import time
from pathlib import Path

from tests.campaigns.chaos.net import Network, sh

IMAGE_BYTES = 256 << 20  # sparse; a run writes a few megabytes
SHUTDOWN = 0x8004587D  # FS_IOC_SHUTDOWN
NO_LOG_FLUSH = 2  # FSOP_GOING_FLAGS_NOLOGFLUSH
FREEZE_S = 10.0  # timeout for all threads of a process to stop
UNMOUNT_S = 10.0
POLL_S = 0.002


class Disk:
    """Node i's disk image, mounted at `mount` in the node's namespace."""

    def __init__(self, network: Network, i: int, image: Path, mount: Path) -> None:
        self.network, self.i, self.image, self.path = network, i, image, mount
        mount.mkdir(parents=True)
        with image.open("wb") as file:
            file.truncate(IMAGE_BYTES)
        sh("mkfs.ext4", "-q", "-F", str(image))
        self.mount()

    def mount(self) -> None:
        self.network.inside(self.i, "mount", "-o", "loop", str(self.image), str(self.path))

    @property
    def host_path(self) -> str:
        """The path of the mount from outside its namespace."""
        return f"/proc/{self.network.keepers[self.i].pid}/root{self.path}"

    def shut_down(self) -> bool:
        """Cut the power. Return whether the file system now fails with EIO."""
        fd = os.open(self.host_path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            fcntl.ioctl(fd, SHUTDOWN, struct.pack("I", NO_LOG_FLUSH))
        finally:
            os.close(fd)
        try:
            os.close(os.open(f"{self.host_path}/probe", os.O_CREAT | os.O_WRONLY))
        except OSError as error:
            return error.errno == errno.EIO
        return False

    def restore_power(self) -> None:
        """Restore the power by remounting. All processes that used the disk must have exited."""
        deadline = time.monotonic() + UNMOUNT_S
        while True:
            try:
                self.network.inside(self.i, "umount", str(self.path))
                break
            except OSError:
                if time.monotonic() > deadline:
                    raise
                time.sleep(POLL_S)
        while sh("losetup", "--associated", str(self.image)):
            if time.monotonic() > deadline:
                raise OSError(f"{self.image} is still attached to a loop device")
            time.sleep(POLL_S)
        self.mount()


def freeze(pid: int) -> None:
    """Stop every thread of the process and wait until all have stopped.

    Otherwise an fsync in progress during the power cut could succeed although its data is lost.
    """
    os.kill(pid, signal.SIGSTOP)
    deadline = time.monotonic() + FREEZE_S
    while not stopped(pid):
        if time.monotonic() > deadline:
            raise OSError(f"process {pid} did not stop")
        time.sleep(POLL_S)


def stopped(pid: int) -> bool:
    """Return whether all threads of the process are stopped."""
    for task in Path(f"/proc/{pid}/task").iterdir():
        if (task / "stat").read_text().rpartition(")")[2].split()[0] not in "Tt":
            return False
    return True

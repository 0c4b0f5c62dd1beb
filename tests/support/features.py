"""Marks that skip a test if the kernel lacks a feature, as that of gVisor does. Each one probes."""

import fcntl
import os
import socket
import subprocess
import sys
import tempfile
from functools import cache

import pytest

from dengine._system.backend import PORTABLE

TCP_NOTSENT_LOWAT = 25
EXCEED_DATA_LIMIT = """
import mmap, resource
resource.setrlimit(resource.RLIMIT_DATA, (1 << 27, 1 << 27))
mmap.mmap(-1, 1 << 28, mmap.MAP_PRIVATE)
"""


def needs(probe):
    """Turn a probe into a mark. Its docstring names the feature, and it may raise OSError."""

    @cache
    def is_present():
        try:
            return bool(probe())
        except OSError:
            return False

    return pytest.mark.feature(is_present, f"the kernel has no {probe.__doc__}")


@needs
def needs_boot_id():
    """boot ID"""
    return os.stat("/proc/sys/kernel/random/boot_id")


@needs
def needs_direct_reads():
    """sparse memory files, so every read is a request"""
    if PORTABLE:
        return False
    from dengine._core.base.linux import sealed_memory

    with open(sealed_memory(1 << 20), "rb") as file:
        return os.fstat(file.fileno()).st_blocks == 0


@needs
def needs_file_leases():
    """leases on files"""
    with tempfile.TemporaryFile() as file:
        return fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK) == 0


@needs
def needs_data_limit():
    """effective RLIMIT_DATA"""
    command = [sys.executable, "-S", "-c", EXCEED_DATA_LIMIT]
    return subprocess.run(command, capture_output=True).returncode != 0


@needs
def needs_unsent_limit():
    """TCP_NOTSENT_LOWAT"""
    with socket.socket() as sock:
        return sock.getsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT) is not None


@needs
def needs_inherited_keep_alive():
    """keep-alive that connections inherit from their listener"""
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        with socket.create_connection(server.getsockname()), server.accept()[0] as accepted:
            return accepted.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)

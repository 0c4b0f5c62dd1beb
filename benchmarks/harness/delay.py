"""A network with a delay, inside the caller's own network namespace. It needs root.

Packets for FAR leave through a tun device, and return later with their addresses swapped, which
keeps their checksums valid. So a connection to FAR reaches this host's own ports, from a distance.
"""

import fcntl
import multiprocessing
import os
import select
import struct
import subprocess
import time
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from ctypes import c_double

NEAR, FAR = "10.77.0.1", "10.77.0.2"
MTU = 65_000  # so that Python keeps up with the packets
TUNSETIFF, PLAIN_IP_PACKETS = 0x400454CA, 0x1001


@contextmanager
def delayed_network() -> Iterator[c_double]:
    """Yield the round trip to FAR in seconds, which the caller may change at any time."""
    context = multiprocessing.get_context("fork")
    round_trip = context.RawValue(c_double)
    with open("/dev/net/tun", "r+b", buffering=0) as tun:
        fcntl.ioctl(tun, TUNSETIFF, struct.pack("16sH22x", b"far", PLAIN_IP_PACKETS))
        for command in (
            "link set lo up",
            f"link set far up mtu {MTU} txqueuelen 10000",
            f"address add {NEAR} peer {FAR} dev far",
        ):
            subprocess.run(["ip", *command.split()], check=True)
        relay = context.Process(target=reflect, args=(tun.fileno(), round_trip))
        relay.start()
    try:
        yield round_trip
    finally:
        relay.kill()
        relay.join()


def reflect(tun: int, round_trip: c_double) -> None:
    waiting: deque[tuple[float, bytes]] = deque()
    while True:
        seconds = max(0, waiting[0][0] - time.monotonic()) if waiting else None
        if select.select([tun], [], [], seconds)[0] and (packet := os.read(tun, MTU))[0] >> 4 == 4:
            swapped = packet[:12] + packet[16:20] + packet[12:16] + packet[20:]
            waiting.append((time.monotonic() + round_trip.value / 2, swapped))
        while waiting and waiting[0][0] <= time.monotonic():
            os.write(tun, waiting.popleft()[1])

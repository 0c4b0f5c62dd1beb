"""Outages of the system's resolver. Each test runs `play` in its own namespaces."""

import socket
import struct
import subprocess
import sys
import threading
from contextlib import suppress
from pathlib import Path

import pytest

from dengine import Client, errors
from tests.support.cluster import ROOT
from tests.support.fake_node import serving
from tests.support.volumes import RUN_S, needs_mounts

pytestmark = needs_mounts

# A second `files` has the effect of RHEL's `myhostname`, which may not be installed.
RHEL, DEBIAN = "files dns files", "files [SUCCESS=return] dns [ NOTFOUND=return ] # myhostname"
NO_ERROR, SERVER_FAILURE, NO_SUCH_NAME = 0, 2, 3  # the response codes of DNS
NAME, OTHER = "kv.example.test", "other.example.test"


@pytest.mark.parametrize("other", ["", OTHER, "localhost", "Listed.Example.Test", "127.0.0.1"])
def test_last_address_is_used_in_an_outage(tmp_path, other):
    assert played(tmp_path, RHEL, "outage", other) == "reached"


@pytest.mark.parametrize(("sources", "other"), [(DEBIAN, ""), (RHEL, OTHER)])
def test_last_address_is_not_used_if_the_name_is_gone(tmp_path, sources, other):
    assert played(tmp_path, sources, "gone", other) == "refused"


def played(directory, sources, *arguments):
    files = {
        "nsswitch.conf": f"passwd: files\nhosts: {sources}\nnetworks: files\n",
        "hosts": "127.0.0.1 localhost LISTED.example.test\n",
        "resolv.conf": "nameserver 127.0.0.1\n",
    }
    for name, text in files.items():
        (directory / name).write_text(text)
    mounts = "".join(f"mount --bind {directory / name} /etc/{name}; " for name in files)
    done = subprocess.run(
        [
            *("unshare", "--net", "--mount", "--propagation", "private"),
            *("sh", "-ec", f'ip link set lo up; {mounts} exec "$@"', "sh"),
            *(sys.executable, "-m", f"tests.client.{Path(__file__).stem}", *arguments),
        ],
        cwd=ROOT,
        text=True,
        capture_output=True,
        timeout=RUN_S,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def play(fault, other):
    """Return whether a client reaches its node after the fault. No node has the `other` name."""
    codes = dict.fromkeys((NAME, OTHER), NO_ERROR)
    server = socket.socket(type=socket.SOCK_DGRAM)
    server.bind(("127.0.0.1", 53))
    threading.Thread(target=serve_names, args=(server, codes), daemon=True).start()
    urls = [f"{NAME}:8081", f"{other}:1"] if other else [f"{NAME}:8081"]
    with serving(8081), Client(urls) as client:
        client.put("k", "v")
        codes |= {NAME: NO_SUCH_NAME} if fault == "gone" else dict.fromkeys(codes, SERVER_FAILURE)
        now = client._network.now
        client._network.now = lambda: now() + 60  # the connection and the lookup are outdated
        with suppress(errors.UnavailableError):
            client.get("k", timeout=1 if fault == "gone" else None)
            return "reached"
    return "refused"


def serve_names(server, codes):
    """Respond with each name's code and, if that is no error, with the address 127.0.0.1."""
    while True:
        query, peer = server.recvfrom(512)
        question = query[12 : query.index(0, 12) + 5]
        name = "".join("." if byte < 32 else chr(byte) for byte in question[1:-5])
        code = codes.get(name, NO_SUCH_NAME)
        found = code == NO_ERROR and question[-4:-2] == b"\0\1"  # it asks for an IPv4 address
        record = struct.pack("!HHHIH4B", 0xC00C, 1, 1, 0, 4, 127, 0, 0, 1) if found else b""
        head = struct.pack("!5H", 0x8180 | code, 1, found, 0, 0)
        server.sendto(query[:2] + head + question + record, peer)


if __name__ == "__main__":
    print(play(*sys.argv[1:]))

"""Resolves host names, and tells a name that does not exist from an outage of DNS.

glibc reports the result of the last source that it has asked. If nsswitch.conf lists one after DNS,
such as `myhostname` on RHEL, it therefore reports both as EAI_NONAME.
"""

from __future__ import annotations

import socket
from collections.abc import Iterable
from contextlib import suppress

from dengine._system.unpatched import open

NSSWITCH_FILE = "/etc/nsswitch.conf"
HOSTS_FILE = "/etc/hosts"
DNS_SOURCES = {"dns", "resolve"}
LOCAL_DOMAINS = ".localhost", ".localdomain", ".local"  # those of myhostname and of multicast DNS

IpAddress = tuple[str | bytes | int, ...]  # with its port, as getaddrinfo returns it
SocketAddress = IpAddress | str  # or the path of a Unix socket
Resolved = list[tuple[int, SocketAddress]]  # with their families


def resolve(host: str, port: int, names: Iterable[str]) -> Resolved:
    """Return the addresses of one of a client's host `names`. Raises OSError or UnicodeError.

    The error is EAI_NONAME only if the name is known not to exist.
    """
    try:
        return addresses_of(host, port)
    except socket.gaierror as error:
        if error.errno != socket.EAI_NONAME or not has_source_after_dns():
            raise
        if not any(resolves_through_dns(name) for name in names if name != host):
            raise socket.gaierror(socket.EAI_AGAIN, error.strerror) from None
    # The name is looked up again, because an outage of DNS may just have ended.
    return addresses_of(host, port)


def addresses_of(host: str, port: int, flags: int = 0) -> Resolved:
    """Return the addresses of a host, without duplicates."""
    name = host.encode()  # passing a str would import the idna codec
    found = socket.getaddrinfo(name, port, type=socket.SOCK_STREAM, flags=flags)
    return list(dict.fromkeys((int(family), address) for family, _, _, _, address in found))


def has_source_after_dns() -> bool:
    for line in lines_of(NSSWITCH_FILE):
        database, _, rest = line.partition(":")
        if database.strip() == "hosts":
            # Actions such as [NOTFOUND=return] are removed from the list of sources.
            sources = " ".join(part.rpartition("]")[2] for part in rest.split("[")).split()
            return not DNS_SOURCES.isdisjoint(sources[:-1])
    return False


def resolves_through_dns(name: str) -> bool:
    """Return whether a name resolves, and is not one that this machine knows by itself."""
    local = {"localhost", "_gateway", "_outbound", socket.gethostname().lower()}
    local.update(each for line in lines_of(HOSTS_FILE) for each in line.split()[1:])
    if (bare := name.removesuffix(".")) in local or bare.endswith(LOCAL_DOMAINS):
        return False
    with suppress(OSError, UnicodeError):
        return bool(addresses_of(name, 0))
    return False


def lines_of(path: str) -> list[str]:
    """Return the lines of a file in lower case and without comments, or none if it is missing."""
    with suppress(OSError), open(path, "rb") as file:
        return [line.partition(b"#")[0].decode(errors="replace").lower() for line in file]
    return []

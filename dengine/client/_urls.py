"""Parses the addresses of nodes, for `connect`, both clients and all commands."""

import os
import re
import socket
from collections.abc import Iterable
from contextlib import suppress
from urllib.parse import urlsplit

from dengine import errors
from dengine._system.addresses import shown_address

PORTS = {"http": 80, "https": 443}
UNIX = r"(?i:unix):(?![0-9]+/*\s*(?:,|$))"  # unix:8081 is a host and a port
# One endpoint of a list. In the path of a socket, a comma separates only before another scheme.
LISTED = rf"\s*{UNIX}(?:[^,]|,(?!\s*(?:(?i:unix:|https?://)|,|$)))*|[^,]+"


def split_endpoints(endpoints: str | Iterable[str]) -> list[str]:
    """Return the endpoints of one or more comma-separated lists.

    A scheme applies to all later hosts that have none, as in `https://a,b`. Of two, https wins.
    Raises ConfigError for a password or a query. Either may have a comma, so no part is quoted.
    """
    urls = []
    scheme = ""
    for text in [endpoints] if isinstance(endpoints, str) else endpoints:
        for url in filter(None, map(str.strip, re.findall(LISTED, text))):
            if may_have_secret(url):
                raise secret_error(text)
            if scheme.lower() != "https://" and (given := re.match("(?i)https?://", url)):
                scheme = given[0]
            urls.append(url if has_scheme(url) else scheme + url.removeprefix("//"))
    return urls


def may_have_secret(url: str) -> bool:
    """The path of a socket may contain any character."""
    return bool(re.search("[@=]|[?#].", url)) and not re.match("(?i)unix:(?!//[^/])", url)


def secret_error(text: str) -> errors.ConfigError:
    what = "a query or a fragment" if re.match("[^@]*[?#=]", text) else "a password"
    return errors.ConfigError(
        f"endpoint {shown_address(text.strip())!r}: must not contain {what}, which would appear in "
        "logs; remove it, and pass a token with token=, --token-file or $DENGINE_ACCESS_TOKEN"
    )


def has_scheme(url: str) -> bool:
    return "://" in url or is_socket(url)


def is_socket(url: str) -> bool:
    return re.match(UNIX, url) is not None


def socket_path_of(text: str) -> str:
    """Return the absolute path in unix:PATH or unix:///PATH. Raises ConfigError."""
    url = text.strip()
    path = url[len("unix:") :]
    label = f"endpoint {shown_address(url)!r}"
    if re.search(r"\?\w+=", path) and not os.path.exists(path):
        raise secret_error(url)
    if not hasattr(socket, "AF_UNIX"):
        raise errors.ConfigError(f"{label}: this system has no Unix sockets; use http://HOST:PORT")
    if not os.path.basename(path) or "\0" in path or re.match("//[^/]", path):
        raise errors.ConfigError(
            f"{label}: is not the path of a socket; use unix:/ABSOLUTE/PATH or unix:RELATIVE/PATH"
        )
    try:
        return path.removeprefix("//") if os.path.isabs(path) else os.path.join(os.getcwd(), path)
    except OSError as error:
        raise errors.ConfigError(
            f"{label}: cannot find the current directory: {error.strerror}; use an absolute path"
        ) from None


def parts_of(text: str) -> tuple[str, str, int]:
    """Return the scheme, host and port of a URL or HOST:PORT. Raises ConfigError."""
    url = text.strip()
    label = f"endpoint {shown_address(url)!r}"
    example = "use http://HOST:PORT, and separate several with commas"
    if url.startswith((".", "~", "/")) and not url.startswith("//"):
        raise errors.ConfigError(
            f"{label}: is a path, but clients connect to running nodes; "
            f"{example}; dengine.open opens a directory, and unix:PATH names "
            "a socket"
        )
    if may_have_secret(url):
        raise secret_error(url)
    bare = url.lower().removeprefix("http://").removeprefix("https://").rstrip("/")
    if is_ipv6(bare) or is_ipv6(bare.rpartition(":")[0]) or ("[" in url) != ("]" in url):
        raise errors.ConfigError(
            f"{label}: an IPv6 address must be in brackets; use http://[ADDRESS]:PORT"
        )
    try:
        parts = urlsplit(url if "://" in url else f"http://{url.removeprefix('//')}")
        host = parts.hostname or ""
        port = parts.port
    except ValueError:
        raise errors.ConfigError(f"{label}: port must be from 1 to 65535; {example}") from None
    if (
        parts.scheme not in PORTS
        or port == 0
        or (host.lower() in ("http", "https") and parts.path)
        or any(c.isspace() for c in parts.netloc)
    ):
        raise errors.ConfigError(f"{label}: is not a valid node address; {example}")
    if not host or host.isdigit():
        raise errors.ConfigError(
            f"{label}: has no host; use http://127.0.0.1:"
            f"{port or host or 'PORT'} for a node on this machine"
        )
    if parts.path.strip("/"):
        raise errors.ConfigError(
            f"{label}: must not have a path; use {parts.scheme}://{parts.netloc}"
        )
    with suppress(UnicodeError):  # an invalid name fails later, in the lookup
        host = host if host.isascii() else host.encode("idna").decode()
    return parts.scheme, host, port or PORTS[parts.scheme]


def is_ipv6(text: str) -> bool:
    with suppress(OSError, UnicodeError, ValueError):
        return bool(socket.inet_pton(socket.AF_INET6, text))
    return False

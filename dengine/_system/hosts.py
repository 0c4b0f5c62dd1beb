"""Decides whether a host is on loopback, where clients and nodes need no protection."""

from ipaddress import ip_address


def is_loopback(host: str) -> bool:
    """Return whether the host is `localhost` or a loopback address. No name is looked up."""
    try:
        address = ip_address(host)
    except ValueError:
        return host.lower() == "localhost"
    return (getattr(address, "ipv4_mapped", None) or address).is_loopback

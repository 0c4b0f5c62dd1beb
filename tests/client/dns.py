"""Replaces the resolver of host names."""

import socket

import pytest


# --------------------------------------------------------------------------------------------- DNS
def fake_dns(monkeypatch: pytest.MonkeyPatch, *found: str) -> list[str]:
    """Make `node.example` resolve to these addresses. Return a list that records the lookups."""
    lookups: list[str] = []
    lookup = socket.getaddrinfo

    def answer(host: bytes, port: int, **more: int) -> list[object]:
        if host != b"node.example" or more.get("flags"):
            return lookup(host, port, **more)
        lookups.append("node.example")
        return [entry for address in found for entry in lookup(address, port, **more)]

    monkeypatch.setattr(socket, "getaddrinfo", answer)
    return lookups

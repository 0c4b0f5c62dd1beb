"""Backends for other frameworks. Each module needs its framework, and takes a URL of `connect`."""

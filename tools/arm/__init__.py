"""Builds the wheel for aarch64, and tests it under emulation. See __main__.py."""

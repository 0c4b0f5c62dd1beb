"""Runs the generated deployment files in an emulated Debian machine: `make guest`."""

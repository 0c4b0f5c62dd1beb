"""The package version, read by the build and reported by nodes."""

VERSION = "0.11.0"

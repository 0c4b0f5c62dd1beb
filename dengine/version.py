"""The version of this package: setup and nodes take it from here."""

VERSION = "0.3.0"

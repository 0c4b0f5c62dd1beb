"""Shared stores: many processes on one directory, with faults."""

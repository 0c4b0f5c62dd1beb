"""Benchmarks of servers and their clients."""

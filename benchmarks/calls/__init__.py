"""Benchmarks for pytest-benchmark: single calls, and the hot paths of the core."""

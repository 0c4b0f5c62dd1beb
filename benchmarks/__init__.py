"""Benchmarks of dengine against other stores. See docs/internals/benchmarks.md."""

"""Benchmarks of a store on a directory."""

"""Shared benchmark code: options, load generators, worker processes and statistics."""

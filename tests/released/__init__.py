"""Compatibility with the released versions: their data, their programs and mixed clusters."""

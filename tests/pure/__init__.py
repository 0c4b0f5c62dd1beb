"""The pure Python wheel: how it is built, and its tests."""

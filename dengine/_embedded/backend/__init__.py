"""The primitives that are the same in every Store and Engine, shared or not. See _async.py."""

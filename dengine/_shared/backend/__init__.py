"""The primitives of a shared Store and Engine, as calls to the node. See _async.py."""

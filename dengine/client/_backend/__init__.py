"""The HTTP backend: each primitive as requests. _async.py is the source of _sync.py."""

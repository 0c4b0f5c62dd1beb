"""Benchmarks of dengine against other stores. See docs/internals/benchmarks.md.

To add a row:

1. Measure both sides with `in_turns` and pass the rounds to `save`, as cluster/leader.py does. A
   new peer goes into rivals/, and a new protocol subclasses `Connection` in harness/load.py. Start
   servers with `harness.servers.Dengine`, since the clusters of the tests serve lease reads instead
   of linearizable ones.
2. List a new program in `PROGRAMS` in __main__.py.
3. Add the row to a section in report/sections.py, and state its conditions in docs/benchmarks.md.
"""

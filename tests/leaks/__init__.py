"""Finds memory that only the cycle collector would free.

The tests turn the collector off, repeat calls that fail or are cancelled, and open and close each
class. They count objects and descriptors. The usual cause of a failure is a variable that holds an
exception or its future in a frame of that exception's traceback. Delete it in a `finally`.
"""

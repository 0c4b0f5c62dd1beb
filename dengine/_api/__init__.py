"""The methods that every store and client has, defined once.

_async.py     AsyncDatabase: the signatures, docstrings and argument checks
_sync.py      Database, which `make generate` derives from it
mapping.py    the dict operations that only Database has
backend/      what an in-process node, a shared node and HTTP each implement for them
"""

"""The methods that every store and client has, defined once.

_async.py     AsyncDatabase: the signatures, docstrings and argument checks
_sync.py      Database, which `make generate` derives from it
mapping.py    the dict operations that only Database has
docstrings.py documents the compiled methods that override theirs

They are written on the primitives in dengine/_recipes/backend/.
"""

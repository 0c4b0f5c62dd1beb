"""The methods that every store and client has, defined once, and the features behind them.

_async.py       AsyncDatabase: the signatures, docstrings and argument checks
_sync.py        Database, which `make generate` derives from it
base.py         the dict operations that only Database has; async_base.py is its counterpart
backend/        the primitives that each class supplies, on which everything here is written
interfaces.py   the public base classes of ranges, watches and batches

The other modules each have one feature, such as leases/, locks/, transact/, typed/ and mirrors.py.
"""

from typing import TYPE_CHECKING

from dengine import _later as later

if TYPE_CHECKING:
    from dengine._api import (  # noqa: F401
        deletions,
        feeds,
        leases,
        locks,
        many,
        mirrors,
        once,
        takes,
        transact,
        typed,
    )

later.import_on_use(globals())

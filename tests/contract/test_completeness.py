"""A transaction has each read and write of its store, and a view each method and option.

Both rules are derived from the classes. Each exception is listed here with its reason.
"""

import inspect

import pytest

import dengine

NO_READ_OR_WRITE = "it is not a read or write of keys"
FOR_THE_WHOLE = "it is given to `transact`, for the whole transaction"
NOT_IN_A_TRANSACTION = {
    **dict.fromkeys(["batch", "txn", "transact"], "the transaction is atomic already"),
    **dict.fromkeys(["watch", "mirror", "lease", "lock", "holder", "lead"], NO_READ_OR_WRITE),
    **dict.fromkeys(["once", "machine", "close"], NO_READ_OR_WRITE),
    "typed": "a view's `within` does that",
    "item": "the remaining time of a TTL changes without a write, so no commit can check it",
    "scan": "a range is read whole; `limit` and `start` read it in parts",
    "fence=": FOR_THE_WHOLE,
    "timeout=": FOR_THE_WHOLE,
    "consistency=": "its reads are always linearizable",
    "if_revision=": "reading the key checks it, and `entry` has its revision",
    "delete_range(limit=)": "which keys come first is a read; use `keys(limit=)`",
}
NO_VALUES = "it has no values, so use that of the store"
NOT_IN_A_VIEW = {
    **dict.fromkeys(["lease", "lock", "holder", "lead", "machine", "close"], NO_VALUES),
    "item": "what it adds to `entry` does not depend on the type, so use that of the store",
    "txn": "it compares bytes; `transact` and `batch` do the same for values",
    "typed": "a view has one prefix and one type",
    "once": "it takes a type of its own",
    "skip_locks=": "the key of a lock has no value of the view's type, so it is always left out",
}


def parameters(kind, name):
    return [*inspect.signature(getattr(kind, name)).parameters][1:]


def missing(whole, part):
    """Return each method and parameter that only the first class has."""
    found = set()
    for name in (each for each in dir(whole) if not each.startswith("_")):
        if not hasattr(part, name):
            found.add(name)
            continue
        own = parameters(part, name)
        assert [each for each in parameters(whole, name) if each in own] == own, name
        found |= {f"{name}({each}=)" for each in parameters(whole, name) if each not in own}
    return found


@pytest.mark.parametrize("prefix", ["", "Async"])
@pytest.mark.parametrize(
    ("whole", "part", "exceptions"),
    [
        ("Database", "Transaction", NOT_IN_A_TRANSACTION),
        ("Database", "Typed", NOT_IN_A_VIEW),
        ("Transaction", "TypedTransaction", {"skip_locks=": NOT_IN_A_VIEW["skip_locks="]}),
        ("Batch", "TypedBatch", {}),
    ],
)
def test_only_the_exceptions_are_missing(prefix, whole, part, exceptions):
    whole, part = (getattr(dengine, prefix + name) for name in (whole, part))
    if whole.__name__.endswith("Batch"):
        assert whole.__abstractmethods__ <= {*vars(part)}
        return
    found = {
        each if each in exceptions or "(" not in each else each.partition("(")[2][:-1]
        for each in missing(whole, part)
    }
    assert found == {*exceptions}

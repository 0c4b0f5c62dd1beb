"""No fast path of `put` drops an option. One that is added to the signature needs a row here."""

import inspect

import pytest

from dengine import Database, errors

PARAMETERS = inspect.signature(Database.put).parameters.values()
OPTIONS = [each.name for each in PARAMETERS if each.kind is each.KEYWORD_ONLY]
REFUSED = {"if_revision": 2**40, "ttl": -1, "lease": 12345, "fence": ("free", 1), "timeout": "soon"}


@pytest.mark.parametrize("option", OPTIONS)
def test_each_option_alone_can_prevent_the_write(db, option):
    with pytest.raises(TypeError if option == "timeout" else errors.RequestError):
        db.put("k", "v", **{option: REFUSED[option]})
    assert db.get("k", consistency="linearizable") is None

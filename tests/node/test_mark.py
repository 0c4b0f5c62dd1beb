"""The mark of a directory's holder; tests/shared/test_private_locks.py has its use."""

import pytest

from tests.support.processes import child, finish

# With this limit, the mark can be read but not written.
FAILING_WRITES = """
import resource, sys
from dengine._core.disk.mark import Mark
from dengine._system.files import Files
with Files(sys.argv[1]) as files:
    mark = Mark(files, "mark", 0, float(sys.argv[2]), OSError())
    first = mark.renew()
    resource.setrlimit(resource.RLIMIT_FSIZE, (0, 0))
    print(first, mark.renew())
"""


@pytest.mark.long
@pytest.mark.parametrize(("valid_s", "is_held"), [(1000, True), (0, False)])
def test_mark_that_cannot_be_written_is_lost_once_it_has_expired(tmp_path, valid_s, is_held):
    (tmp_path / "mark").write_bytes(bytes(8))
    _, out, err = finish(child(FAILING_WRITES, tmp_path, valid_s))
    assert out.split() == ["True", str(is_held)], err

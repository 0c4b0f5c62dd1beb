"""Nodes and data on x86-64 and on aarch64. `make arm` builds the latter, and runs this file."""

import pytest

from tests.released.checks import agree, check_mixed_cluster, summary_of
from tests.released.make import fill
from tests.released.versions import ARM, THIS, run


def test_the_other_side_is_arm():
    done = run(ARM, "-c", "import dengine._core.base.crc as module; print(module.__file__)")
    assert done.stdout.startswith(str(ARM)), done
    assert done.stdout.endswith("-aarch64-linux-gnu.so\n")


@pytest.mark.parametrize(
    ("majority", "strategy"), [("released", "DiskFirst"), ("this", "MemFirst")]
)
def test_cluster_with_a_snapshot_transfer(tmp_path, majority, strategy):
    check_mixed_cluster(tmp_path, ARM, majority, strategy)


@pytest.mark.parametrize(("strategy", "how"), [("DiskFirst", "closed"), ("MemFirst", "killed")])
def test_directories_open_on_both(tmp_path, strategy, how):
    """After a kill the revision may jump, as it would on another machine."""
    for source, target in [(ARM, THIS), (THIS, ARM)] * 2:
        content = fill(source, tmp_path / "db", strategy, how)
        found = summary_of(target, tmp_path / "db", strategy)[0]
        assert agree(found, content) if how == "killed" else found == content


@pytest.mark.parametrize(("source", "target"), [(THIS, ARM), (ARM, THIS)], ids=["to ARM", "back"])
def test_backups_are_restored_on_the_other(tmp_path, source, target):
    content = fill(source, tmp_path / "db", "DiskFirst", "closed")
    for tree, *arguments in (
        (source, "backup", tmp_path / "db", tmp_path / "saved"),
        (target, "restore", tmp_path / "saved", tmp_path / "new"),
    ):
        done = run(tree, "-m", "dengine", *arguments)
        assert done.returncode == 0, done
    restored = summary_of(target, tmp_path / "new", "DiskFirst")[0]
    assert (restored["keys"], restored["digest"]) == (content["keys"], content["digest"])

"""Our BLAKE2b must match hashlib's, for compatibility with older nodes and existing logs."""

import hashlib
import random
import subprocess
import sys

import pytest

from dengine._core.base.digest import hashed
from tests.support.cluster import ROOT

EDGES = [0, 1, 7, 8, 127, 128, 129, 255, 256, 257, 384, 1000, (1 << 20) + 5]


@pytest.mark.parametrize("size", [8, 16, 1, 20, 32, 63, 64])
def test_matches_hashlib(size: int) -> None:
    r = random.Random(size)
    for n in [*EDGES, *(r.randrange(3000) for _ in range(200))]:
        data = r.randbytes(n)
        assert hashed(data, size) == hashlib.blake2b(data, digest_size=size).digest(), n


def test_rfc_example() -> None:
    assert hashed(b"abc", 64).hex().startswith("ba80a53f981c4d0d6a2797b69f12f6e94c212f14685ac4b7")


def test_invalid_digest_size() -> None:
    for size in (0, 65, -1):
        with pytest.raises(ValueError, match="1 to 64"):
            hashed(b"", size)


def test_cluster_id_is_unchanged_without_hashlib_blake2() -> None:
    """hashlib rejects BLAKE2 on machines that are restricted to FIPS 140 algorithms."""
    code = """
import hashlib
def refuse(*_, **__):
    raise ValueError("disabled for FIPS")
hashlib.blake2b = refuse
import dengine._server.service
from dengine._node.datadir import cluster_id
print(cluster_id("dengine", [3, 1, 2]))
"""
    proc = subprocess.run(
        [sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, timeout=30
    )
    expected = hashlib.blake2b(b"dengine\0[1, 2, 3]", digest_size=8).digest()
    assert proc.stdout.strip() == str(int.from_bytes(expected, "little")), proc.stderr

"""At the memory limit, writes that need more memory are rejected and everything else works."""

from pathlib import Path

import pytest

from tests.support.processes import child, finish

pytestmark = pytest.mark.long

LIMIT = """
import asyncio, logging, resource, sys
import dengine
from dengine.errors import NoMemoryError

logging.disable(logging.WARNING)

def leave(megabytes):
    used = int(open("/proc/self/statm").read().split()[0]) * resource.getpagesize()
    resource.setrlimit(resource.RLIMIT_AS, (used + (megabytes << 20), resource.RLIM_INFINITY))
"""
STORE = (
    LIMIT
    + """
size = int(sys.argv[2])
with dengine.open(sys.argv[1], strategy="MemFirst") as s:
    s["first"] = "v"
    leave(200)
    n = 0
    try:
        while True:
            with s.batch() as b:
                for _ in range(max(1, 500_000 // size)):
                    b[f"{n}"] = bytes(size)
                    n += 1
    except NoMemoryError as error:
        assert isinstance(error, MemoryError)
        assert "no memory left for more data: nothing was changed" in str(error)
    assert s["first"] == b"v" and len(s) > 50
    for _ in range(50):                         # a smaller write may still fit
        try:
            s["more"] = bytes(size)
        except NoMemoryError:
            pass
    del s["0"]
    s.clear()                                   # deletes are accepted and free memory
    s["again"] = bytes(size)
with dengine.open(sys.argv[1]) as s:
    print(list(s))
"""
)


@pytest.mark.parametrize("size", [900_000, 20_000, pytest.param(200, marks=pytest.mark.timing)])
def test_store_rejects_writes_at_the_memory_limit(tmp_path: Path, size: int) -> None:
    assert finish(child(STORE, tmp_path / "s", size)) == (0, "[b'again']\n", "")


EXHAUSTED = (
    LIMIT
    + """
with dengine.open(sys.argv[1]) as s:
    s["first"] = "v"
    leave(150)
    eaten = []
    for size in (1 << 24, 1 << 20, 1 << 16):
        try:
            while True:
                eaten.append(bytearray(size))
        except MemoryError:
            pass
    for n in range(20):
        try:
            s[f"{n}"] = bytes(900_000)
        except MemoryError:
            assert s["first"] == b"v"
        else:
            print("written")
    eaten.clear()
    s["later"] = "v"
    print(s["later"])
"""
)


def test_store_survives_an_application_that_exhausts_memory(tmp_path: Path) -> None:
    assert finish(child(EXHAUSTED, tmp_path / "s")) == (0, "b'v'\n", "")


ENGINE = (
    LIMIT
    + """
async def main():
    async with dengine.Engine.open(dengine.config.single(sys.argv[1])) as e:
        await e.put("first", "v")
        leave(200)
        refused = 0
        for _ in range(80):
            done = await asyncio.gather(*(e.put(f"{_}/{i}", bytes(500_000)) for i in range(10)),
                                        return_exceptions=True)
            refused += sum(isinstance(d, NoMemoryError) for d in done)
            assert all(isinstance(d, (int, NoMemoryError)) for d in done), done
        assert refused
        print(await e.get("first"), await e.delete("0/0"))

asyncio.run(main())
"""
)


def test_engine_rejects_writes_at_the_memory_limit(tmp_path: Path) -> None:
    assert finish(child(ENGINE, tmp_path / "s")) == (0, "b'v' True\n", "")


FILL = (
    LIMIT
    + """
with dengine.open(sys.argv[1], strategy="MemFirst") as s:
    for n in range(250):
        s[f"{n}"] = bytes(1_000_000)
    if sys.argv[2] == "snapshot":
        s.snapshot()
"""
)
OPEN = (
    LIMIT
    + """
leave(200)
try:
    dengine.open(sys.argv[1])
except dengine.errors.OutOfMemoryError as error:
    print(error)
resource.setrlimit(resource.RLIMIT_AS, (resource.RLIM_INFINITY, resource.RLIM_INFINITY))
with dengine.open(sys.argv[1]) as s:
    print(len(s))
"""
)


@pytest.mark.parametrize("source", ["log", "snapshot"])
def test_open_fails_cleanly_if_the_data_does_not_fit(tmp_path: Path, source: str) -> None:
    assert finish(child(FILL, tmp_path / "s", source)) == (0, "", "")
    code, out, err = finish(child(OPEN, tmp_path / "s"))
    assert (code, err) == (0, "")
    message, keys = out.splitlines()
    assert "does not fit in this process" in message
    assert "are safe on disk" in message
    assert keys == "250"


REFILL = (
    LIMIT
    + """
def fill(store, size):
    value = bytes(size)
    try:
        while True:
            with store.batch() as batch:
                for i in range(len(store), len(store) + 900_000 // size):
                    batch[b"%d/%d" % (size, i)] = value
    except NoMemoryError:
        resident, shared = map(int, open("/proc/self/statm").read().split()[1:3])
        print(len(store) * size >> 20, (resident - shared) * resource.getpagesize() >> 20)

with dengine.open(sys.argv[1], strategy="MemFirst", memory_bytes=256 << 20) as s:
    for size in (500, 900_000, 20_000, 1000):
        fill(s, size)
        s.snapshot()
        s.clear()
"""
)


@pytest.mark.timing
def test_deleted_values_make_room_for_values_of_any_size(tmp_path: Path) -> None:
    code, out, err = finish(child(REFILL, tmp_path / "s"))
    assert (code, err, out.count("\n")) == (0, "", 4)
    for line in out.splitlines():
        data_mib, used_mib = map(int, line.split())
        assert data_mib > 100, out
        assert 180 < used_mib < 225, out

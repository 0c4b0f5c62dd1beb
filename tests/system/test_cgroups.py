"""A node finds its cgroup's memory limit. The files of /proc and of the cgroups are substitutes."""

import logging
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import dengine
from dengine._core.node import status
from dengine._system import cgroups
from dengine._system.backend import PORTABLE
from dengine.errors import ConfigError, NoMemoryError
from tests.support.cluster import eventually

pytestmark = pytest.mark.skipif(PORTABLE, reason="needs Linux")

MIB, LIMIT = 1 << 20, 64 << 30  # far more than the test's own process uses
V1_NONE = 9223372036854771712
V2 = "30 20 0:26 {root} {at} rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate\n"
V1 = (
    "31 20 0:27 / /nowhere rw - cgroup cgroup rw,cpu\n"
    "32 20 0:28 / /nowhere rw - cgroup2 none rw\n"
    "33 20 0:29 {root} {at} rw - cgroup cgroup rw,memory\n"
)


class Machine:
    def __init__(self, root: Path) -> None:
        self.root = root
        self.data = root / "data"

    def write(self, path: str, text: object) -> None:
        (file := self.root / path).parent.mkdir(parents=True, exist_ok=True)
        file.write_text(f"{text}\n")

    def mount(self, cgroup: str, mounts: str = V2, root: str = "/") -> None:
        self.write("proc/self/cgroup", cgroup)
        at = str(self.root / "c g").replace(" ", r"\040")
        self.write("proc/self/mountinfo", mounts.format(root=root, at=at).strip())

    def use(self, anonymous: int, cache: int = 0) -> None:
        self.write("c g/memory.stat", f"anon {anonymous}\nfile {cache}\nanon_thp 0")

    def state(self, **options: Any) -> dict[str, Any]:
        with dengine.open(self.data, **options) as store:
            return status.report(store._driver)


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    monkeypatch.setattr(cgroups, "PROC", tmp_path / "proc")
    return Machine(tmp_path)


@pytest.fixture
def container(machine: Machine) -> Machine:
    machine.mount("0::/")
    machine.write("c g/memory.max", LIMIT)
    # A full node returns the memory that earlier tests have freed. This cgroup would not notice.
    machine.use(LIMIT)
    dengine.open(machine.root / "full").close()
    machine.use(0)
    return machine


@pytest.fixture
def store(container: Machine) -> Iterator[dengine.Store]:
    with dengine.open(container.data, strategy="MemFirst") as opened:
        yield opened


def accepts(store: dengine.Store) -> bool:
    try:
        store["probe"] = "v"
    except NoMemoryError:
        return False
    return True


@pytest.mark.parametrize(
    ("cgroup", "mounts", "root", "files", "limit"),
    [
        ("0::/", V2, "/", {"memory.max": LIMIT}, LIMIT),
        ("0::/", V2, "/", {"memory.max": "max", "memory.high": "max"}, 0),
        ("0::/a/b:c", V2, "/", {"a/b:c/memory.max": 2 * LIMIT, "a/b:c/memory.high": LIMIT}, LIMIT),
        ("0::/a/b", V2, "/", {"a/b/memory.max": "max", "a/memory.max": LIMIT}, LIMIT),
        ("0::/a/b", V2, "/", {"a/b/memory.max": LIMIT, "a/memory.max": 2 * LIMIT}, LIMIT),
        (
            "0::/a/b",
            V2,
            "/",
            {
                "a/b/memory.max": LIMIT,
                "a/memory.max": 3 * LIMIT,
                "a/memory.stat": f"anon {5 * LIMIT // 2}",
            },
            3 * LIMIT,
        ),
        (
            "0::/a/b",
            V2,
            "/",
            {
                "a/b/memory.max": LIMIT,
                "a/memory.max": 3 * LIMIT,
                "a/memory.stat": f"anon 0\nshmem {5 * LIMIT // 2}",  # a tmpfs is not reclaimable
            },
            3 * LIMIT,
        ),
        ("0::/../other", V2, "/", {"memory.max": LIMIT}, 0),
        ("0::/", V2, "/", {"memory.max": "nonsense"}, 0),
        ("4:memory:/a\n0::/", V1, "/", {"a/memory.limit_in_bytes": LIMIT}, LIMIT),
        ("4:memory:/a\n0::/", V1, "/", {"a/memory.limit_in_bytes": V1_NONE}, 0),
        ("4:memory:/docker/1", V1, "/docker/1", {"memory.limit_in_bytes": LIMIT}, LIMIT),
        (
            "4:memory:/task/1",
            V1,
            "/task/1",
            {
                "memory.limit_in_bytes": V1_NONE,
                "memory.stat": f"rss 0\nhierarchical_memory_limit {LIMIT}",
            },
            LIMIT,
        ),
        ("4:memory:/a", "", "/", {}, 0),
    ],
    ids=[
        "container",
        "none",
        "high",
        "parent",
        "child",
        "crowded parent",
        "parent with a tmpfs",
        "outside",
        "garbage",
        "v1",
        "v1 none",
        "v1 container",
        "v1 hidden parent",
        "not mounted",
    ],
)
def test_limit_is_found(
    machine: Machine, cgroup: str, mounts: str, root: str, files: dict[str, object], limit: int
) -> None:
    machine.mount(cgroup, mounts, root)
    for path, text in files.items():
        machine.write(f"c g/{path}", text)
    assert machine.state()["memory_limit_bytes"] == limit


def test_v1_counts_anonymous_memory_of_the_whole_cgroup(machine: Machine) -> None:
    machine.mount("4:memory:/", V1)
    machine.write("c g/memory.limit_in_bytes", LIMIT)
    machine.write("c g/memory.stat", f"rss 0\ntotal_cache {LIMIT}\ntotal_rss {LIMIT // 2}")
    assert machine.state()["memory_bytes"] == pytest.approx(LIMIT // 2, rel=0.01)


def test_page_cache_does_not_count(container: Machine) -> None:
    container.use(0, cache=LIMIT)
    assert not container.state()["memory_full"]


def test_small_store_works_in_an_application_that_uses_most_memory(container: Machine) -> None:
    container.use(LIMIT - 256 * MIB)
    assert not container.state()["memory_full"]


@pytest.mark.long
def test_full_store_serves_all_but_new_data_and_logs_each_episode(
    container: Machine, store: dengine.Store, caplog: pytest.LogCaptureFixture
) -> None:
    store.update(a="1", b="2", c="3")
    cache = dengine.Cache(store)
    cache.set("k", 1)
    with store.lease(60) as lease, caplog.at_level(logging.WARNING):
        container.use(LIMIT - MIB)
        eventually("a refusal", lambda: not accepts(store), 5)
        assert not accepts(store)
        assert store.pop("a") == b"1"
        del store["b"]
        cache.delete("k")
        assert not store._renew([lease.id], 5)  # none has ended
        store.snapshot()
        container.write("c g/memory.max", 2 * LIMIT)
        eventually("room", lambda: accepts(store), 5)
    assert (store["c"], cache.get("k")) == (b"3", None)
    assert [text.split(" (")[0] for text in caplog.messages] == [
        "memory is full",
        "memory is available again",
    ]


def test_setting_replaces_or_disables_the_limit(container: Machine) -> None:
    container.use(LIMIT)
    assert container.state()["memory_full"]
    assert not container.state(memory_bytes=0)["memory_full"]
    assert not container.state(memory_bytes=LIMIT)["memory_full"]
    with pytest.raises(ConfigError, match=r"limits\.memory_bytes"):
        container.state(memory_bytes=-2)


def test_low_machine_memory_is_only_a_warning(
    machine: Machine, caplog: pytest.LogCaptureFixture
) -> None:
    machine.write("proc/meminfo", "MemTotal:  1000 kB\nMemFree:  1 kB\nMemAvailable:  500 kB")
    machine.state()
    assert not caplog.messages
    machine.write("proc/meminfo", "MemTotal:  1000 kB\nMemFree:  1 kB\nMemAvailable:  50 kB")
    with dengine.open(machine.data) as store:
        assert accepts(store)
    [warning] = caplog.messages
    assert "this machine's memory" in warning

"""The data directory lock: one process holds it, and others wait or get a clear error."""

import asyncio
import errno
import fcntl
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

import dengine
from dengine import Engine
from dengine._system import dirlock
from dengine._system.directories import unusable
from dengine.errors import ConfigError, Error, LockedError, StorageError
from tests.support.engines import Loop, run
from tests.support.processes import child, finish

HOLDER = """
import sys, dengine
with dengine.open(sys.argv[1]) as s:
    s["from"] = "the old one"
    print("open", flush=True)
    sys.stdin.readline()
"""


@pytest.fixture(params=["own", "current"])
def loop(request: pytest.FixtureRequest) -> Loop:
    return request.param


@contextmanager
def held(directory: Path) -> Iterator["subprocess.Popen[bytes]"]:
    """Hold the directory in another process until `release` is called."""
    process = child(HOLDER, directory, stdin=subprocess.PIPE)
    try:
        assert process.stdout is not None
        assert process.stdout.readline() == b"open\n"
        yield process
    finally:
        finish(process)


def release(process: "subprocess.Popen[bytes]") -> None:
    assert process.stdin is not None
    process.stdin.write(b"\n")
    process.stdin.flush()


# ------------------------------------------------------------------------------ another process
@pytest.mark.long
def test_store_waits_for_the_previous_process(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    with held(tmp_path / "s") as old, caplog.at_level("INFO", "dengine"):
        next_delay = dirlock.LockTimeout.next_delay

        def while_it_waits(timeout: dirlock.LockTimeout, error: LockedError) -> float:
            if not caplog.records:
                release(old)
            return next_delay(timeout, error)

        monkeypatch.setattr(dirlock.LockTimeout, "next_delay", while_it_waits)
        with dengine.open(tmp_path / "s") as store:
            assert store["from"] == b"the old one"
    lines = [r.getMessage() for r in caplog.records if "waiting up to 10 s" in r.getMessage()]
    assert len(lines) == 1
    assert f"s is open in another process (pid {old.pid})" in lines[0]


@pytest.mark.long
def test_engine_waits_without_blocking_the_event_loop(tmp_path: Path, loop: Loop) -> None:
    async def main() -> None:
        with held(tmp_path / "s") as old:
            engine = Engine.open(tmp_path / "s", loop=loop)
            starting = asyncio.ensure_future(engine.start())
            for _ in range(5):  # several attempts; this loop keeps running
                await asyncio.wait([starting], timeout=dirlock.RETRY_S)
            assert not starting.done()
            release(old)
            await starting
            assert await engine.get("from") == b"the old one"
            await engine.close()

    run(main())


@pytest.mark.long
def test_waiting_engine_can_be_cancelled_or_closed(tmp_path: Path, loop: Loop) -> None:
    async def main() -> None:
        with held(tmp_path / "s"):
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(Engine.open(tmp_path / "s", loop=loop).start(), 0.2)
            engine = Engine.open(tmp_path / "s", loop=loop)
            starting = asyncio.ensure_future(engine.start())
            await asyncio.wait([starting], timeout=0.1)
            await engine.close()
            with pytest.raises(Error, match="closed"):
                await starting

    run(main())


@pytest.mark.long
def test_lock_timeout_is_an_argument_and_a_setting(tmp_path: Path, loop: Loop) -> None:
    async def enter(**options: object) -> None:
        async with Engine.open(tmp_path / "s", loop=loop, **options):  # type: ignore[arg-type]
            pass

    with held(tmp_path / "s"):
        with pytest.raises(LockedError, match=r"other process \(pid \d+\); close it there"):
            dengine.open(tmp_path / "s", lock_timeout=0)
        with pytest.raises(LockedError, match=r"gave up after 0.1 s"):
            dengine.open(tmp_path / "s", lock_timeout=0.1)
        for options in ({"lock_timeout": 0.1}, {"overrides": {"cluster.lock_timeout_ms": 100}}):
            with pytest.raises(LockedError, match=r"gave up after 0.1 s"):
                run(enter(**options))
    for wrong in (-1, float("nan")):
        with pytest.raises(ValueError, match="lock_timeout must be a number of seconds"):
            dengine.open(tmp_path / "s", lock_timeout=wrong)


# --------------------------------------------------------------------------- identifying the holder
def test_holder_in_another_container_with_the_same_pid(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The holder is invisible here, and its pid may equal ours by coincidence."""
    with held(tmp_path / "s"):
        (tmp_path / "s" / "lock").write_text(f"{os.getpid()}\n")
        for seen in (0, None):
            monkeypatch.setattr(dirlock, "locker", lambda *_, seen=seen: seen)
            with pytest.raises(LockedError, match="in another container or on another machine"):
                dengine.open(tmp_path / "s", lock_timeout=0)


def test_second_open_in_this_process_fails_immediately(tmp_path: Path) -> None:
    with dengine.open(tmp_path / "s"):
        (tmp_path / "s" / "lock").write_text("1\n")
        with pytest.raises(LockedError, match=rf"open in this process \(pid {os.getpid()}\)") as e:
            dengine.open(tmp_path / "s", lock_timeout=1000)
        assert e.value.here


@pytest.mark.parametrize("error", [errno.ENOLCK, errno.EOPNOTSUPP])
def test_file_system_without_locks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, error: int
) -> None:
    def refuse(*_: object) -> None:
        raise OSError(error, os.strerror(error))

    monkeypatch.setattr(fcntl, "flock", refuse)
    with pytest.raises(StorageError, match=r"the file system of .* does not support locks") as e:
        dengine.open(tmp_path / "s")
    assert not any(hint in str(e.value) for hint in ("permission", "chown"))


# --------------------------------------------------------------------------- creating the directory
def test_two_processes_create_the_directory_concurrently(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    make = os.mkdir

    def second(path: str, mode: int, **at: int) -> None:
        make(path, mode, **at)  # the other process was faster
        make(path, mode, **at)

    monkeypatch.setattr(os, "mkdir", second)
    dengine.open(tmp_path / "a" / "b").close()


def test_path_that_is_not_a_directory(tmp_path: Path) -> None:
    (tmp_path / "file.db").write_text("SQLite format 3")
    (tmp_path / "link").symlink_to(tmp_path / "nowhere")
    for path, why in (
        (tmp_path / "file.db", "file.db is a file, not a directory"),
        (tmp_path / "file.db" / "below", "file.db is a file, not a directory"),
        (tmp_path / "link", "link is a broken symbolic link, not a"),
    ):
        with pytest.raises(StorageError, match=f"{why}.*; use another path"):
            dengine.open(path)


@pytest.mark.parametrize(
    ("number", "why"),
    [
        (errno.EACCES, r"user \d+ may not create /d/log; .*chown"),
        (errno.EROFS, "is on a read-only file system"),
        (errno.ENOSPC, "no space for /d/log"),
        (errno.ENAMETOOLONG, r"File name too long \(/d/log\)"),
    ],
)
def test_unusable_directory_is_explained(number: int, why: str) -> None:
    with pytest.raises(StorageError, match=f"^/d cannot be used as a data directory: .*{why}"):
        raise unusable("/d", OSError(number, os.strerror(number), "/d/log"))


def test_lock_never_uses_a_standard_descriptor(tmp_path: Path) -> None:
    """Otherwise a daemon's later output would be written into the lock file."""
    code = """
import os, sys, dengine
os.close(0); os.close(1)
with dengine.open(sys.argv[1]):
    held = [fd for fd in os.listdir("/proc/self/fd") if os.path.exists(f"/proc/self/fd/{fd}")
            and os.readlink(f"/proc/self/fd/{fd}").endswith("/lock")]
    assert held and int(held[0]) > 2, held
"""
    assert finish(child(code, tmp_path / "s")) == (0, "", "")


@pytest.mark.long
def test_engine_sockets_never_use_standard_descriptors(tmp_path: Path) -> None:
    code = """
import asyncio, os, sys, dengine
async def main():
    for fd in range(3):
        os.close(fd)
    async with dengine.Engine.open(sys.argv[1], loop=sys.argv[2]) as e:
        await e.put("k", "v")
        streams = [os.readlink(f"/proc/self/fd/{fd}") for fd in range(3)]
        assert streams == ["/dev/null"] * 3
        await e.put("done", "v")
asyncio.run(main())
"""
    for loop in ("own", "current"):
        finish(child(code, tmp_path / loop, loop))
        with dengine.open(tmp_path / loop) as store:
            assert "done" in store


# -------------------------------------------------------------------------------------------- paths
def test_tilde_bytes_and_spaces_in_paths(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path)
    for path, place in (
        ("~/data", "home/data"),
        (b"raw\xff", "raw\udcff"),
        (Path("p"), "p"),
        ("with space ", "with space "),
    ):
        dengine.open(path).close()
        assert (tmp_path / place / "meta").exists()
    assert not (tmp_path / "~").exists()
    (tmp_path / "~").mkdir()  # as earlier versions created it
    dengine.open("~").close()
    assert (tmp_path / "~" / "meta").exists()


@pytest.mark.parametrize(
    ("path", "why"),
    [
        ("", "is empty; check"),
        (b"", "is empty"),
        (" ", "is empty"),
        ("a\0b", "zero byte"),
        (":memory:", "always on disk"),
        ("localhost", "address of a server"),
        ("127.0.0.1", "address of a server"),
        ("127.0.0.1:8081,127.0.0.1:8082", "address of a server"),
        ("::1", "address of a server"),
        ("[::1]:8081", "address of a server"),
        ("node.tml", "a configuration file"),
        ("~no-such-user/data", "there is no home directory ~no-such-user"),
    ],
)
def test_invalid_path_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, path: str, why: str
) -> None:
    monkeypatch.chdir(tmp_path)
    for opening in (dengine.open, Engine.open):
        with pytest.raises(ConfigError, match=why):
            opening(path)
    assert not list(tmp_path.iterdir())


def test_names_that_only_resemble_a_mistake(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "127.0.0.1").mkdir()
    (tmp_path / "pyproject.toml").write_text("[project]")
    for name in ("127.0.0.1", "./localhost", "./:memory:", "localhost-data", "12:30:00", "project"):
        assert Engine.open(name).config.cluster.db_root_dir == name


def test_misspelt_configuration_is_refused(tmp_path: Path) -> None:
    (tmp_path / "single.toml").write_text("[cluster]")
    for name, remedy in [
        ("singel", "single.toml"),
        ("singles", "single.toml"),
        ("n1", "a .toml file"),
        ("n1.yaml", "a .toml file"),
        ("confg/n1", "a .toml file"),
    ]:
        with pytest.raises(ConfigError, match=f"no such file; pass .*{remedy}"):
            Engine.open(tmp_path / name)


def test_warning_when_a_new_directory_looks_like_a_missing_configuration(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """Engine.open warns if the name ends in a digit, or if the parent directory does not exist."""
    for name in ("node1", "config/single"):
        caplog.clear()
        Engine.open(tmp_path / name)
        assert f"{name} is neither a configuration nor a directory yet" in caplog.text
    caplog.clear()
    (tmp_path / "n1").mkdir()
    for name in ("n1", "data"):
        Engine.open(tmp_path / name)
    assert not caplog.records

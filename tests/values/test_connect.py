"""The URLs of `connect`."""

import asyncio
from pathlib import Path

import pytest

import dengine
from dengine._connect import parse
from tests.support.cluster import Cluster


@pytest.mark.parametrize(
    ("url", "expected"),
    [
        ("./a?b", ("./a?b", [], {})),
        (Path("http:"), ("http:", [], {})),
        ("file:data", ("data", [], {})),
        (
            "file:///a%20b?strategy=MemFirst&count_downtime=true",
            ("/a b", [], {"strategy": "MemFirst", "count_downtime": True}),
        ),
        (
            "https://a:1,b:2, [::1]:3?timeout=2",
            ("", ["https://a:1", "https://b:2", "https://[::1]:3"], {"timeout": 2}),
        ),
        ("unix:/run/a.sock", ("", ["unix:/run/a.sock"], {})),
        ("http://a:1,http://b:2", ("", ["http://a:1", "http://b:2"], {})),
    ],
)
def test_forms(url, expected):
    assert parse(url) == expected


@pytest.mark.parametrize(
    "url",
    [
        "",
        None,
        " http://a",
        "redis://:secret@a",
        "localhost:8081",
        "127.0.0.1:8081",
        "://a",
        "[::1]:8081",
        "file://data",
        "file:",
        "http://",
        "http:a",
        "http://a,,b",
    ],
)
def test_a_wrong_url_lists_the_forms(url, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(dengine.errors.ConfigError, match=r"file:\./data.*https://") as caught:
        dengine.connect(url)
    assert "secret" not in str(caught.value)
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("url", ["file:a?timeout=1", "file:a?strategy=x", "http://a?timeout=x"])
def test_a_wrong_option_lists_the_options(url):
    with pytest.raises(dengine.errors.ConfigError, match=r"strategy=.*timeout="):
        dengine.connect(url)


def test_blocking_and_async_handles_share_a_directory(tmp_path):
    url = f"file:{tmp_path}?strategy=MemFirst&count_downtime=true"

    async def read():
        async with dengine.connect_async(url) as engine:
            return await engine.typed().get("n")

    with dengine.connect(url) as store:
        store.typed()["n"] = 1
        assert asyncio.run(read()) == 1
    assert (tmp_path / "clock").exists()


@pytest.mark.long
def test_a_configuration_file_names_its_node(tmp_path):
    async def read():
        async with dengine.connect_async(node.config) as engine:
            return await engine.get("k")

    node = Cluster(tmp_path, 1).nodes[1]
    with dengine.connect(node.config) as store:
        store["k"] = "v"
    assert asyncio.run(read()) == b"v"
    assert (node.data / "meta").exists()


@pytest.mark.parametrize(
    "opener", [dengine.open, dengine.connect, dengine.connect_async, dengine.Engine.open]
)
@pytest.mark.parametrize("name", ["./data?strategy=MemFirst", "missing.toml"])
def test_a_likely_mistake_creates_no_store(tmp_path, monkeypatch, opener, name):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(dengine.errors.ConfigError):
        opener(name)
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("name", ["data?strategy=MemFirst", "missing.toml", "file:data"])
def test_an_existing_directory_may_have_any_name(tmp_path, monkeypatch, name):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(dengine.errors.ConfigError):
        dengine.open(name)
    (tmp_path / name).mkdir()
    dengine.open(name).close()
    assert (tmp_path / name / "meta").exists()

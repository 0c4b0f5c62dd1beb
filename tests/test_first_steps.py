"""What a newcomer tries first, and what a tired operator gets wrong: each is told the way."""
from __future__ import annotations

from pathlib import Path

import pytest

import dengine
from dengine.errors import ConfigError, RequestError
from tests.cluster import free_ports


def test_the_wrong_class_names_the_right_one(tmp_path: Path,
                                             monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    for opens in (dengine.open, dengine.Engine.open):
        with pytest.raises(ConfigError, match=r"use dengine\.Client"):
            opens("http://127.0.0.1:1")
    with pytest.raises(ConfigError, match=r"dengine\.open"):
        dengine.Client("./data")
    for kind in (dengine.Store, dengine.Engine):
        with pytest.raises(TypeError, match=r"is made by \w+\.open"):
            kind("data")
    assert not [*tmp_path.iterdir()]


def test_a_store_and_an_engine_say_what_they_are(tmp_path: Path) -> None:
    with dengine.open(tmp_path) as store:
        store.update(a="1", b="2")
        assert repr(store) == f"<dengine.Store '{tmp_path}': 2 keys at revision 1>"
    assert repr(store).endswith(": closed>")
    assert repr(dengine.Engine.open(tmp_path)).endswith(": node 1, not started>")


@pytest.mark.parametrize("revision", [-1, 2**64])
def test_a_client_refuses_a_revision_that_cannot_be(revision: int) -> None:
    with dengine.Client(f"127.0.0.1:{free_ports(1)[0]}") as client:
        with pytest.raises(RequestError, match="no key can have"):
            client.put("k", "v", if_revision=revision)
        with pytest.raises(RequestError, match="no key can have"):
            client.delete("k", if_revision=revision)

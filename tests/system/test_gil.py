"""The core never runs without the GIL."""

import importlib
import runpy
import sys
from types import SimpleNamespace

import pytest

import dengine._core
from dengine.errors import ConfigError


@pytest.mark.skipif(sys.version_info < (3, 13), reason="this Python always has the GIL")
def test_the_gil_is_on_once_the_core_is_loaded() -> None:
    importlib.import_module("dengine._core.node.driver")
    assert sys._is_gil_enabled()


def test_the_core_refuses_to_load_if_the_gil_is_forced_off() -> None:
    def load(gil: int | None) -> None:
        flags = {name: getattr(sys.flags, name) for name in sys.flags.__match_args__}
        with pytest.MonkeyPatch.context() as patch:  # only a free-threaded build accepts -X gil=0
            patch.setattr(sys, "flags", SimpleNamespace(**flags | {"gil": gil}))
            runpy.run_path(dengine._core.__file__)

    load(None)
    load(1)
    with pytest.raises(ConfigError, match="GIL"):
        load(0)

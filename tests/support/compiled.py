"""Skips the tests that import a compiled test module which is not built, as after `pip install`."""

from importlib.abc import MetaPathFinder

from tests.support.cluster import ROOT
from tests.support.requirements import require


class SkipUnbuilt(MetaPathFinder):
    """As the last entry of `sys.meta_path`, it is asked only for modules that do not exist."""

    def find_spec(self, name, path, target=None):
        if name.startswith("tests.") and (ROOT / f"{name.replace('.', '/')}.pyx").exists():
            require("needs compiled test modules: run `make test` or `make test-all`")

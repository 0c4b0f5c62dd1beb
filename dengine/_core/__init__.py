"""The compiled core. It relies on the GIL, which protects all of its state.

Its modules are in one library, as PEP 489 allows, since loading each from a file takes longer than
initializing it. The entry point of dengine._core.PACKAGE.MODULE is PyInit_PACKAGE__MODULE.

One large module would rule out parallel builds, quick rebuilds and compiler options per module.
"""

import os
import sys
from importlib.machinery import EXTENSION_SUFFIXES, ExtensionFileLoader, ModuleSpec
from types import ModuleType
from typing import TYPE_CHECKING

from dengine import _later as later
from dengine.errors import ConfigError

if TYPE_CHECKING:
    import dengine._core.base.digest
    import dengine._core.base.linux
    import dengine._core.disk.mark  # noqa: F401

# A free-threaded Python enables the GIL when it loads one of these modules, unless told not to.
if getattr(sys.flags, "gil", None) == 0:
    raise ConfigError("dengine needs the GIL; run Python without PYTHON_GIL=0 and -X gil=0")

HERE = os.path.dirname(__file__)
LIBRARY = os.path.join(HERE, f"compiled{EXTENSION_SUFFIXES[0]}")
SEPARATE = "dengine._core.http.http2"  # it is optional, and linked with libnghttp2


class Library(ExtensionFileLoader):
    """Finds and loads the packages of the core, which are empty, and their modules."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        if not name.startswith("dengine._core.") or name == SEPARATE:
            return None
        if name.count(".") == 2:
            spec = ModuleSpec(name, self, is_package=True)
            spec.submodule_search_locations = [os.path.join(HERE, name.rpartition(".")[2])]
            return spec
        spec = ModuleSpec(name, self, origin=LIBRARY)
        spec.has_location = True
        return spec

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        if spec.submodule_search_locations is not None:
            return ModuleType(spec.name)
        entry = ModuleSpec("__".join(spec.name.split(".")[2:]), self, origin=LIBRARY)
        try:
            module = super().create_module(entry)
        except ImportError as error:
            raise ModuleNotFoundError(f"cannot load {spec.name}: {error}") from None
        module.__name__, module.__package__ = spec.name, spec.parent
        return module

    def exec_module(self, module: ModuleType) -> None:
        if hasattr(module, "__path__"):
            later.import_on_use(vars(module))
        else:
            super().exec_module(module)


sys.meta_path.insert(0, Library(__name__, LIBRARY))
later.import_on_use(globals())

"""Public types: the typed program runs, and the stubs match their modules."""

import ast
import importlib
import inspect
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.etcd.grpc_client import needs_grpc
from tests.project import typed_program
from tests.support.cluster import ROOT

STUBS = [
    pytest.param(stub, id=stub.stem, marks=[needs_grpc] if stub.stem == "http2" else [])
    for stub in sorted((ROOT / "dengine" / "_core").rglob("*.pyi"))
]
PUBLIC_DUNDERS = {"__init__", "__iter__", "__next__", "__len__", "__getitem__", "__setitem__",
                  "__delitem__", "__contains__", "__call__"}  # fmt: skip
# Internal names that the stubs may omit.
INTERNAL = {
    "BulkLoad",
    "Call",
    "Mailbox",
    "Mailboxes",
    "AsyncCall",
    "NumberCall",
    "PinCall",
    "TxnRead",
    "Failure",
    "ReadGroup",
    "run_callbacks",
}
CYTHON_ADDED = {"__reduce_cython__", "__setstate_cython__", "__pyx_vtable__", "__test__"}


def test_the_typed_program_runs(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    typed_program.main(tmp_path / "data")
    assert capsys.readouterr().out.endswith("OK\n")


def declared(body: list[ast.stmt], prefix: str = "") -> Iterator[str]:
    """Yield the names that a stub declares, including class members."""
    for node in body:
        if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)):
            yield prefix + node.name
        elif isinstance(node, ast.AnnAssign) and isinstance(node.target, ast.Name):
            yield prefix + node.target.id
        elif isinstance(node, ast.ClassDef) and "@type_check_only" not in ast.unparse(node):
            yield node.name
            yield from declared(node.body, node.name + ".")


def present(module: Any) -> Iterator[str]:
    """Yield the public names that the module defines, in the same form as `declared`."""
    for name, value in vars(module).items():
        if isinstance(value, type) and value.__module__ == module.__name__:
            yield name
            for attribute in vars(value):
                is_public = attribute in PUBLIC_DUNDERS or not attribute.startswith("_")
                if is_public and attribute not in CYTHON_ADDED:
                    yield f"{name}.{attribute}"
        elif (
            inspect.isroutine(value)
            and value.__module__ == module.__name__
            and name not in CYTHON_ADDED
            and not name.startswith("__pyx_")
        ):
            yield name


@pytest.mark.parametrize("stub", STUBS)
def test_stub_declares_only_existing_names(stub: Path) -> None:
    module = importlib.import_module(f"dengine._core.{stub.parent.name}.{stub.stem}")
    for name in declared(ast.parse(stub.read_text()).body):
        value: Any = module
        for part in name.split("."):
            assert hasattr(value, part), f"{stub.name}: {name} is not in the module"
            value = getattr(value, part)


@pytest.mark.parametrize(
    "name",
    [
        "calls.store",
        "calls.engine",
        "store.kv",
        "node.open",
        "node.status",
        "node.control",
        "base.crc",
    ],
)
def test_stub_declares_every_public_name(name: str) -> None:
    module = importlib.import_module(f"dengine._core.{name}")
    stub = ROOT / "dengine" / "_core" / f"{name.replace('.', '/')}.pyi"
    missing = set(present(module)) - set(declared(ast.parse(stub.read_text()).body))
    missing -= {"LocalStore.get", "LocalStore.entry"}  # Database declares them
    assert not {m for m in missing if m.split(".")[0] not in INTERNAL}

"""Use Cython's annotations to check that hot functions do not call the Python C API.

Error paths are exempt: `raise` statements, and the signature, which adds the traceback entry.
"""

import html
import os
import re
from contextlib import chdir
from pathlib import Path
from runpy import run_path
from unittest.mock import patch

import pytest
from Cython.Compiler.Main import CompilationOptions, compile_single

pytestmark = pytest.mark.long

ROOT = Path(__file__).resolve().parents[2]
CORE = ROOT / "dengine" / "_core"
with patch.dict(os.environ, DENGINE_BUILD="release"), chdir(ROOT):
    DIRECTIVES = run_path("setup.py")["DIRECTIVES"]
HOT = {
    "base/crc": ["crc32c"],
    "disk/record": ["record_encode", "record_check"],
    "raft/wire": ["frame_check", "append_decode", "message_decode", "gather"],
    "disk/log": ["append", "append_record", "reserve_record", "appended", "in_memory", "span"],
    "disk/segments": ["containing", "measure"],
    "raft/progress": ["acknowledged", "has_window", "in_flight"],
    "raft/raft": [
        "on_heard",
        "on_durable",
        "maybe_commit",
        "confirm",
        "next_append",
        "sent",
        "sendable",
    ],
    "raft/quorum": ["half_value", "quorum_value"],
    "raft/terms": ["find", "at"],
    "store/command": ["command_decode", "stamp"],
    "store/state": ["apply", "apply_all", "apply_entry", "decode", "execute", "change"],
    "store/writes": ["resolve"],
    "store/sessions": ["admit"],
    "store/kv": ["get", "put", "append", "seek", "prefetch_item", "overwrite"],
    "snapshot/items": ["items_encode", "items_check"],
    "snapshot/file": ["load", "frame_crc"],
    "store/tree": ["tree_insert", "tree_remove", "tree_seek", "tree_next"],
    "disk/jobs": ["run", "publish", "read_written"],
}
LINE = re.compile(
    r'<pre class="cython line score-(\d+)".*?<span class="">\s*(\d+)</span>: (.*?)</pre>', re.S
)


def annotated(module: str, folder: Path) -> dict[int, tuple[int, str]]:
    """Return {line number: (score, text)} for a module. Score 0 means no Python API calls."""
    options = CompilationOptions(
        language_level=3,
        annotate=True,
        compiler_directives=DIRECTIVES,
        output_file=str(folder / "module.c"),
        include_path=[str(ROOT)],
    )
    compile_single(
        str(CORE / f"{module}.pyx"),
        options=options,
        full_module_name=f"dengine._core.{module.replace('/', '.')}",
    )
    page = (folder / "module.html").read_text()
    return {
        int(number): (int(score), html.unescape(re.sub("<[^>]+>", "", text)).rstrip())
        for score, number, text in LINE.findall(page)
    }


def body(module: str, function: str) -> range:
    """Return the line numbers of a function, starting with its signature."""
    source = (CORE / f"{module}.pyx").read_text().splitlines()
    start = next(
        i for i, line in enumerate(source) if re.match(rf"\s*c(p)?def .*\b{function}\(", line)
    )
    indent = len(source[start]) - len(source[start].lstrip())
    end = start + 1
    while end < len(source) and (
        not source[end].strip()
        or source[end].strip().startswith("#")
        or len(source[end]) - len(source[end].lstrip()) > indent
    ):
        end += 1
    return range(start + 1, end + 1)


def python_lines(lines: dict[int, tuple[int, str]], where: range) -> list[str]:
    """Return the lines that call the Python API, except raises and debug-only assertions."""
    out, raising = [], False
    for number in where[1:]:
        score, text = lines.get(number, (0, ""))
        if text.strip():
            raising = text.lstrip().startswith(("raise ", "assert ")) or (
                raising and text.endswith((")", '"'))
            )
        if score and not raising:
            out.append(f"{number}: {text.strip()}")
    return out


@pytest.mark.parametrize("module", HOT)
def test_hot_functions_touch_no_python(module: str, tmp_path: Path) -> None:
    lines = annotated(module, tmp_path)
    assert len(lines) > 20
    assert any(score for score, _ in lines.values())  # the annotations were parsed
    for function in HOT[module]:
        assert python_lines(lines, body(module, function)) == [], f"{module}.{function}"

"""Compiles and links the core for macOS and musl with the `ziglang` package. Nothing is run.

    python -m tools.cross             every module, for both systems
    python -m tools.cross --short     only the modules that declare C functions, for macOS

It uses the C that the last release build generated, and this Python's headers. A module may leave
only the symbols of CPython and libnghttp2 undefined; all others must be in the target's C library.
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
CORE = ROOT / "dengine" / "_core"
GENERATED = ROOT / "build" / "c" / "dengine" / "_core"
MACOS = "aarch64-macos.11.0"
MUSL = "x86_64-linux-musl"
NGHTTP2 = Path("/usr/include/nghttp2")
OPTIONS = [
    "-std=gnu11",
    "-O0",
    "-g0",
    "-fPIC",
    "-fno-sanitize=undefined",
    "-shared",
    "-DCYTHON_WITHOUT_ASSERTIONS",
    "-Werror=implicit-function-declaration",
    "-Werror=incompatible-pointer-types",
    "-Werror=int-conversion",
    "-Werror=unguarded-availability-new",
    f"-I{CORE / 'base'}",
    f"-I{CORE / 'store'}",
]
# Undefined symbols are errors by default on macOS. zig disables crc32 even where SSE 4.2 is on.
EXTRA = {MACOS: [], MUSL: ["-Wl,-z,defs", "-mcrc32"]}
DECLARES_C = re.compile(r'^(cdef extern from (\*|"(?!Python\.h|native\.h))|from posix\.)', re.M)
# Must fail to link, or the check for undefined symbols does not work.
UNDEFINED = "int no_such_function(void);\nint call(void) { return no_such_function(); }\n"


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tools.cross",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--short", action="store_true")
    short = parser.parse_args().short
    failed = 0
    with tempfile.TemporaryDirectory() as name:
        scratch = Path(name)
        copy_headers(scratch / "include")
        for target in [MACOS] if short else [MACOS, MUSL]:
            failed += check(target, sources(target, short), scratch)
    return 1 if failed else 0


def sources(target: str, short: bool) -> list[Path]:
    """Return the generated C files. Exit if one is missing or out of date."""
    found = [] if short else [GENERATED / "base" / "cython_runtime.c"]
    for module in sorted(CORE.glob("*/*.pyx")):
        text = "".join(path.read_text() for path in module.parent.glob(f"{module.stem}.p[yx][xd]"))
        if (module.stem == "linux" and target == MACOS) or (short and not DECLARES_C.search(text)):
            continue
        if module.stem == "http2" and not NGHTTP2.exists():
            print(f"SKIPPED http/http2: {NGHTTP2} is missing")
            continue
        c = GENERATED / module.relative_to(CORE).with_suffix(".c")
        if not c.exists() or c.stat().st_mtime < module.stat().st_mtime:
            sys.exit(f"{c} is missing or out of date; run `make install` first")
        found.append(c)
    return found


def copy_headers(to: Path) -> None:
    """Copy the headers of CPython and libnghttp2, away from those of this machine's C library."""
    python = Path(sysconfig.get_path("include"))
    shutil.copytree(python, to)
    # Debian's pyconfig.h only includes this one, and only when compiling for Linux.
    real = python.parent / (sysconfig.get_config_var("MULTIARCH") or "") / python.name
    if (real / "pyconfig.h").exists():
        shutil.copy(real / "pyconfig.h", to)
    if NGHTTP2.exists():
        shutil.copytree(NGHTTP2, to / "nghttp2")


def check(target: str, files: list[Path], scratch: Path) -> int:
    """Build the files for `target`, print the errors, and return the number of failures."""
    headers = "".join(path.read_text() for path in (scratch / "include").rglob("*.h"))
    symbols = {*re.findall(r"\b(?:_?Py|nghttp2_)\w+", headers)}
    (scratch / "symbols.c").write_text("".join(f"char {name} = 1;\n" for name in sorted(symbols)))
    stubs = scratch / "symbols.o"
    zig(target, "-fPIC", "-c", scratch / "symbols.c", "-o", stubs).check_returncode()
    (scratch / "undefined.c").write_text(UNDEFINED)
    if "no_such_function" not in build(target, stubs, scratch / "undefined.c"):
        sys.exit(f"{target}: the linker did not report an undefined symbol")
    with ThreadPoolExecutor(os.cpu_count()) as pool:
        errors = [text for text in pool.map(partial(build, target, stubs), files) if text]
    print(*errors, f"{target}: {len(files) - len(errors)} of {len(files)} modules built", sep="\n")
    return len(errors)


def build(target: str, stubs: Path, source: Path) -> str:
    """Compile and link one module. Return the errors, or "" on success."""
    output = stubs.with_name(f"{source.parent.name}-{source.stem}.so")
    done = zig(
        target,
        *OPTIONS,
        *EXTRA[target],
        f"-I{stubs.parent / 'include'}",
        source,
        stubs,
        "-o",
        output,
    )
    output.unlink(missing_ok=True)
    return f"{source}:\n{done.stderr[-3000:]}" if done.returncode else ""


def zig(target: str, *arguments: object) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "ziglang", "cc", "-target", target, *map(str, arguments)],
        env={
            **os.environ,
            "ZIG_GLOBAL_CACHE_DIR": str(ROOT / "build" / "zig"),
            "ZIG_LOCAL_CACHE_DIR": str(ROOT / "build" / "zig"),
        },
        capture_output=True,
        text=True,
    )


if __name__ == "__main__":
    sys.exit(main())

"""The extension modules and the compiler directives, each in one table.

DENGINE_BUILD=faults    with failpoints, for a copy with planted bugs: `make mutants`
DENGINE_BUILD=debug     with failpoints, bounds and None checks, assertions, live blocks counted
DENGINE_BUILD=asan      AddressSanitizer and UBSan; no other checks, so that they meet what a user
                        would. To be run with libasan preloaded: `make sanitize` does
DENGINE_BUILD=tsan      ThreadSanitizer, in the same way
DENGINE_TESTS=1         also the compiled parts of the tests (fake disk, in-memory links);
                        some of them only: "sim/store sanitize/*"
DENGINE_MODULES="…"     only these modules of the core: "disk/* raft/wire"
DENGINE_ANNOTATE=1      also a page per module that shows where Python is called

The flavours are built apart, each in build/<flavour>, and copied into the source tree by
`python setup.py build_ext --inplace`: each is incremental, and the last one built is imported.
What Cython makes of the sources, in build/c, is the same for all but debug (build/c-debug).
"""
import gc
import multiprocessing
import os
import shlex
import shutil
import subprocess
import sys
import sysconfig
from concurrent.futures import ThreadPoolExecutor, as_completed
from functools import cache
from pathlib import Path

from Cython.Build import cythonize
from setuptools import Extension, setup
from setuptools.command.build import build
from setuptools.command.build_ext import build_ext

gc.set_threshold(200_000)       # translating makes trees, not garbage: a fifth faster
# Cython translates in processes. From Python 3.14 on, each of them would else run this file again.
multiprocessing.set_start_method("fork", force=True)

FLAVOUR = os.environ.get("DENGINE_BUILD", "release")
DEBUG = FLAVOUR == "debug"
COMPILE = {
    "release": ["-O2", "-g0", "-fno-plt"],
    "debug": ["-Og", "-g1"],
    "faults": ["-Og", "-g0"],
    "asan": ["-O0", "-g1", "-fno-omit-frame-pointer", "-fsanitize=address,undefined",
             "-fno-sanitize-recover=undefined"],        # -O1 takes twice as long to build
    # Without -O1 it sees node_copy read a count that others change; the copy's is set after that.
    "tsan": ["-O1", "-g1", "-fno-omit-frame-pointer", "-fsanitize=thread", "-Wno-tsan"],
}
# The tests' own parts, most of which no sanitizer is to watch: they are as many as those they test.
COMPILE_TESTS = {**COMPILE, "release": ["-O1", "-g0"], "asan": ["-O0", "-g1"]}
WATCHED = ("sanitize", "work.pyx")      # but for these: the guard for speed counts in the latter
# Each turn passes through many small methods of these. To the compiler they look too long to be
# inlined, with all that Cython adds for errors.
HOT = {"node/driver", "node/requests", "disk/log", "raft/raft", "store/machine", "store/results",
       "store/writes", "store/kv", "store/command", "calls/store", "calls/engine",
       "calls/future"}
INLINE = ["--param=max-inline-insns-auto=120", "--param=max-inline-insns-single=200"]
if FLAVOUR not in COMPILE:
    sys.exit(f"DENGINE_BUILD = {FLAVOUR!r}: unknown; use one of {', '.join(COMPILE)}")
TESTS = {"0": "", "1": "*/*"}.get(chosen := os.environ.get("DENGINE_TESTS", "0"), chosen).split()
MODULES = os.environ.get("DENGINE_MODULES", "*/*").split()
BUILD = Path("build", FLAVOUR)
TRANSLATED = Path("build", "c-debug" if DEBUG else "c")
JOBS = len(os.sched_getaffinity(0))

DIRECTIVES = {
    "language_level": 3,
    "boundscheck": DEBUG,
    "wraparound": False,
    "initializedcheck": DEBUG,
    "nonecheck": DEBUG,
    "cdivision": True,
    "embedsignature": True,
    "emit_code_comments": False,  # a tenth faster; DENGINE_ANNOTATE shows the C of each line
    "auto_pickle": False,  # a copy would share buffers and pointers
    "freethreading_compatible": False,  # one lock: the GIL
}
WARNINGS = ["-std=gnu11", "-Wall", "-Wno-unused-function",
            "-Wno-misleading-indentation",              # slow, and Cython does the indenting
            "-Werror=incompatible-pointer-types"]       # as GCC has it from version 14 on
SANITIZE = [option for option in COMPILE[FLAVOUR] if option.startswith("-fsanitize=")]
MACROS = [("DENGINE_DEBUG", "1")] if DEBUG else [("CYTHON_WITHOUT_ASSERTIONS", "1")]
if FLAVOUR in ("faults", "debug"):
    MACROS.append(("DENGINE_FAULTS", "1"))
TO_INSTALL = """What it takes, as root:
  Debian, Ubuntu:  apt install gcc libc6-dev python3-dev
  Fedora, RHEL:    dnf install gcc python3-devel
  Alpine:          apk add gcc musl-dev linux-headers python3-dev
Or install a wheel, which `make wheel` makes on another machine: it needs none of them."""


def options(source: Path) -> list[str]:
    own = source.parts[0] == "tests" and not {*WATCHED} & {*source.parts}
    hot = FLAVOUR == "release" and f"{source.parent.name}/{source.stem}" in HOT
    return (COMPILE_TESTS if own else COMPILE)[FLAVOUR] + (INLINE if hot else [])


def named(folder: str, names: list[str]) -> list[Path]:
    return sorted({path for name in names for path in Path(folder).glob(f"{name}.pyx")})


def extensions() -> list[Extension]:
    sources = named("dengine/_core", MODULES) + named("tests", TESTS)
    return [
        Extension(
            str(source.with_suffix("")).replace(os.sep, "."),
            [str(source)],
            include_dirs=["dengine/_core/base", "dengine/_core/store"],
            extra_compile_args=WARNINGS + options(source),
            extra_link_args=["-pthread", *SANITIZE],
            define_macros=MACROS,
            depends=[*map(str, Path("dengine/_core").glob("*/*.h")), "setup.py"],
        )
        for source in sources
    ]


@cache
def require_compiler() -> None:
    """Ends with one message where a build could only fail, some minutes later."""
    include = {sysconfig.get_path(name) for name in ("include", "platinclude")}
    compiler = shlex.split(os.environ.get("CC") or sysconfig.get_config_var("CC") or "cc")
    program = "#include <Python.h>\n#ifdef __aarch64__\n#include <asm/hwcap.h>\n#endif\n"
    if sys.platform != "linux":
        missing = f"dengine runs on Linux, and this is {sys.platform}"
    elif shutil.which(compiler[0]) is None:
        missing = f"there is no C compiler: {compiler[0]} was not found"
    elif not any(Path(path, "Python.h").exists() for path in include):
        missing = f"the C headers of this Python ({sys.version.split()[0]}) are not installed"
    else:
        tried = subprocess.run(
            [*compiler, *(f"-I{path}" for path in include), "-xc", "-", "-fsyntax-only"],
            input=program, capture_output=True, text=True)
        if tried.returncode == 0:
            return
        why = next((line for line in tried.stderr.splitlines() if "error" in line), "")
        missing = f"{compiler[0]} does not compile: {why or f'status {tried.returncode}'}"
    sys.exit(f"\ndengine cannot be built here, {missing}. Nothing was installed.\n{TO_INSTALL}\n")


class BuildIfPossible(build):
    """For pip, which shows all output of a build that fails: here there is none but the reason."""

    def run(self) -> None:
        require_compiler()
        super().run()


class BuildInParallel(build_ext):
    """Translates and compiles on all cores, with one line per module as it is finished."""

    def run(self) -> None:
        require_compiler()
        if self.inplace:
            self.build_lib, self.build_temp = str(BUILD / "lib"), str(BUILD / "temp")
        self.drop_stale()
        translated = cythonize(
            extensions(),
            build_dir=str(TRANSLATED),
            compiler_directives=DIRECTIVES,
            nthreads=JOBS,
            force=self.force,
            annotate=os.environ.get("DENGINE_ANNOTATE") == "1",
            cache="CYTHON_CACHE_DIR" in os.environ,
        )
        sources = {e.name: e.sources for e in translated}
        for extension in self.extensions:
            extension.sources = sources[extension.name]
        super().run()

    def copy_extensions_to_source(self) -> None:
        self.force = True  # those of the other flavour may be newer
        super().copy_extensions_to_source()

    def drop_stale(self) -> None:
        """C files that are older than this one may have been made with other directives."""
        changed = Path(__file__).stat().st_mtime
        for c in TRANSLATED.rglob("*.c"):
            if c.stat().st_mtime < changed:
                c.unlink()

    def compiles(self, extension: Extension) -> bool:
        """False: it was up to date."""
        built = Path(self.get_ext_fullpath(extension.name))
        before = built.exists() and built.stat().st_mtime_ns
        self.build_extension(extension)
        return built.stat().st_mtime_ns != before

    def build_extensions(self) -> None:
        with ThreadPoolExecutor(JOBS) as pool:
            work = {pool.submit(self.compiles, e): e for e in self.extensions}
            for done, future in enumerate(as_completed(work), 1):
                if future.result():
                    line = f"[{done}/{len(work)}] {work[future].name} ({FLAVOUR})"
                    print(line, file=sys.stderr, flush=True)


setup(
    ext_modules=extensions(),
    cmdclass={"build": BuildIfPossible, "build_ext": BuildInParallel},
    options={"build": {"build_base": str(BUILD / "wheel")}},
)

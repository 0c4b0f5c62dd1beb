"""Builds the Cython extensions. Compiler options and directives are set here and nowhere else.

DENGINE_BUILD=faults    failpoints, for the copy that `make mutants` patches
DENGINE_BUILD=debug     failpoints, bounds and None checks, assertions, leak counters
DENGINE_BUILD=asan      AddressSanitizer and UBSan, without the debug checks that would hide their
                        findings; needs libasan preloaded, as `make sanitize` does
DENGINE_BUILD=tsan      ThreadSanitizer, likewise
DENGINE_TESTS=1         also build the compiled test modules, or only some: "sim/store sanitize/*"
DENGINE_MODULES="…"     compile only these core modules, and link the others' objects as they are
DENGINE_ANNOTATE=1      also write Cython's HTML annotation of each module

Each flavour is built incrementally in build/<flavour>. `python setup.py build_ext --inplace` copies
it into the source tree, so the flavour built last is the one that is imported. The generated C is
in build/c, or in build/c-debug for the debug flavour.

A wheel is never built incrementally, since file times can hide a change. ccache and Cython's cache
(CYTHON_CACHE_DIR) go by content, and make its build quick.
"""

import gc
import os
import re
import runpy
import shlex
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import suppress
from functools import cache
from pathlib import Path

from Cython.Build import cythonize
from setuptools import Extension, setup
from setuptools.command.build import build
from setuptools.command.build_ext import build_ext
from setuptools.modified import newer_group

gc.set_threshold(200_000)  # Cython creates little garbage; this saves a fifth of its time

LINUX = sys.platform == "linux"
FLAVOUR = os.environ.get("DENGINE_BUILD", "release")
DEBUG = FLAVOUR == "debug"
COMPILE = {
    "release": ["-O2", "-g0", *(["-fno-plt"] if LINUX else [])],
    "debug": ["-Og", "-g1"],
    "faults": ["-Og", "-g0"],
    "asan": [
        "-O0",
        "-g1",
        "-fno-omit-frame-pointer",
        "-fsanitize=address,undefined",
        "-fno-sanitize-recover=undefined",
    ],  # -O1 takes twice as long to build
    # Without -O1, TSan reports node_copy's read of a reference count that it then overwrites.
    "tsan": ["-O1", "-g1", "-fno-omit-frame-pointer", "-fsanitize=thread", "-Wno-tsan"],
}
# The test modules are as large as the core, so most get little optimisation and no ASan.
COMPILE_TESTS = {**COMPILE, "release": ["-O1", "-g0"], "asan": ["-O0", "-g1"]}
OPTIMISED_TESTS = {"sanitize", "work.pyx"}  # compiled like the core; `make guard` uses work.pyx
# Every step of a node calls many small methods of these modules. Cython's error handling makes
# them too long for the compiler's default inlining limits.
HOT = {
    "node/driver",
    "node/requests",
    "disk/log",
    "raft/raft",
    "store/state",
    "store/results",
    "store/writes",
    "store/kv",
    "store/tree",
    "store/command",
    "store/txn",
    "store/txn_builder",
    "store/txn_codec",
    "calls/store",
    "calls/engine",
    "calls/future",
}
INLINE_LIMITS = {
    "max-inline-insns-auto": 120,
    "max-inline-insns-single": 200,
    "large-function-insns": 6000,
    "large-unit-insns": 40000,
}
INLINE = [f"--param={name}={limit}" for name, limit in INLINE_LIMITS.items()] if LINUX else []
# These do little work per request, or spend it in the interpreter and other modules. -O1 compiles
# them in 60 % of the time; `make guard` shows what that costs.
COLD = set(
    """
    base/kernel calls/history calls/leases calls/machines calls/tokens calls/watch
    disk/budget disk/hard_state disk/mark disk/preallocation disk/recovery http/access http/body
    http/headers inspect/reader node/audit node/change node/control node/membership node/open
    node/renewals node/restore node/snapshots node/space node/status raft/members
    snapshot/checkpoint snapshot/file snapshot/leases snapshot/metadata snapshot/transfer
    store/numbers store/tokens
""".split()  # noqa: SIM905
)
# Cython's support code is compiled once, into this module, instead of into every module.
RUNTIME = "dengine._core.base.cython_runtime"
LIBRARY = "dengine._core.compiled"  # has all modules but HTTP2; see dengine/_core/__init__.py
HTTP2 = Path("dengine/_core/http/http2.pyx")  # optional: it needs the headers of libnghttp2
LINUX_ONLY = Path("dengine/_core/base/linux.pyx")
if FLAVOUR not in COMPILE:
    sys.exit(f"DENGINE_BUILD = {FLAVOUR!r}: unknown; use one of {', '.join(COMPILE)}")
TESTS = {"0": "", "1": "*/*"}.get(chosen := os.environ.get("DENGINE_TESTS", "0"), chosen).split()
MODULES = os.environ.get("DENGINE_MODULES", "*/*").split()
BUILD = Path("build", FLAVOUR)
TRANSLATED = Path("build", "c-debug" if DEBUG else "c")
OBJECTS = BUILD / "temp" / sysconfig.get_config_var("SOABI")  # each Python needs its own
JOB_BYTES = 250 << 20  # the peak memory of Cython or the compiler on the largest module
MODULES_PER_WORKER = 12  # Cython keeps about 11 MB for each module that a process has translated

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
    "freethreading_compatible": False,  # the core relies on the GIL
}
WARNINGS = [
    "-std=gnu11",
    "-Wall",
    "-Wno-unused-function",
    "-Wno-attributes",
    "-Wno-misleading-indentation",  # slow, and Cython does the indenting
    "-Werror=incompatible-pointer-types",
]  # GCC 14's default
SANITIZE = [option for option in COMPILE[FLAVOUR] if option.startswith("-fsanitize=")]
MACROS = [("DENGINE_DEBUG", "1")] if DEBUG else [("CYTHON_WITHOUT_ASSERTIONS", "1")]
# Cython marks module initialisation with this macro. It runs once and is not worth optimising.
MACROS.append(("CYTHON_SMALL_CODE", "__attribute__((cold,optimize(0)))"))
if FLAVOUR in ("faults", "debug"):
    MACROS.append(("DENGINE_FAULTS", "1"))
TO_INSTALL = """Install a compiler and the Python headers, as root:
  Debian, Ubuntu:  apt install gcc libc6-dev python3-dev
  Fedora, RHEL:    dnf install gcc python3-devel
  Alpine:          apk add gcc musl-dev linux-headers python3-dev
Or build a wheel on another machine with `make wheel`; installing it needs no compiler."""
if sys.platform == "darwin":
    TO_INSTALL = "Install a compiler with `xcode-select --install`."


def options(source: Path) -> list[str]:
    if source.parts[0] == "tests" and not OPTIMISED_TESTS & {*source.parts}:
        return COMPILE_TESTS[FLAVOUR]
    name = f"{source.parent.name}/{source.stem}" if FLAVOUR == "release" else ""
    return COMPILE[FLAVOUR] + (INLINE if name in HOT else ["-O1"] if name in COLD else [])


def named(folder: str, names: list[str]) -> list[Path]:
    return sorted({path for name in names for path in Path(folder).glob(f"{name}.pyx")})


def available_memory() -> int:
    """Return the bytes that the machine has free, or its container if that is less."""
    available = [sys.maxsize]
    with suppress(OSError):
        found = re.findall(r"MemAvailable: +(\d+) kB", Path("/proc/meminfo").read_text())
        available += [int(kib) << 10 for kib in found]
    memory_files = runpy.run_path("dengine/_system/cgroups.py")["memory_files"]
    for usage_file, limit_files in memory_files():
        for limit_file in limit_files:
            # Without a limit, the file is missing or says "max".
            with (
                suppress(OSError, ValueError),
                open(usage_file) as usage,
                open(limit_file) as limit,
            ):
                used = re.findall(r"(?m)^(?:anon|total_rss) (\d+)", usage.read())
                available.append(int(limit.read()) - sum(map(int, used)))
    return min(available)


def jobs() -> int:
    """Return how many modules to build at once: one per core, as far as the memory allows."""
    cores = len(os.sched_getaffinity(0)) if LINUX else os.cpu_count() or 1
    return max(1, min(cores, available_memory() // JOB_BYTES))


def compiler() -> list[str]:
    return shlex.split(os.environ.get("CC") or sysconfig.get_config_var("CC") or "cc")


@cache
def has_nghttp2() -> bool:
    """Return whether a program can be linked with libnghttp2, in a version that is new enough."""
    program = (
        "#include <nghttp2/nghttp2.h>\n#if NGHTTP2_VERSION_NUM < 0x012100\n#error\n#endif\n"
        "int main(void) { return !nghttp2_version(0); }\n"
    )
    flags = shlex.split(
        " ".join(os.environ.get(name, "") for name in ("CPPFLAGS", "CFLAGS", "LDFLAGS"))
    )
    with tempfile.TemporaryDirectory() as directory:
        return (
            shutil.which(compiler()[0]) is not None
            and not subprocess.run(
                [*compiler(), *flags, "-xc", "-", "-lnghttp2", "-o", f"{directory}/program"],
                input=program,
                capture_output=True,
                text=True,
            ).returncode
        )


def is_in_library(extension: Extension) -> bool:
    return extension.name.startswith("dengine.") and not extension.name.endswith(HTTP2.stem)


def entry_point(source: Path) -> list[tuple[str, str]]:
    """Return the macro that renames it, since several modules of the library have one name."""
    macro = f"PyInit_{source.stem}", f"PyInit_{source.parent.name}__{source.stem}"
    return [macro] if source.parts[0] == "dengine" and source != HTTP2 else []


def extensions(modules: list[str] = MODULES) -> list[Extension]:
    sources = named("dengine/_core", modules)
    sources += named("tests", TESTS) + named("tests/campaigns", TESTS)
    if HTTP2 in sources and not has_nghttp2():
        sources.remove(HTTP2)
    if LINUX_ONLY in sources and not LINUX:
        sources.remove(LINUX_ONLY)
    if sources:
        sources.append(Path(RUNTIME.replace(".", os.sep) + ".c"))  # Cython generates it
    return [
        Extension(
            str(source.with_suffix("")).replace(os.sep, "."),
            [str(source)],
            include_dirs=["dengine/_core/base", "dengine/_core/store"],
            extra_compile_args=WARNINGS + options(source),
            extra_link_args=["-pthread", *SANITIZE],
            libraries=["nghttp2"] if source == HTTP2 else [],
            define_macros=MACROS + entry_point(source),
            depends=[*map(str, Path("dengine/_core").glob("*/*.h")), "setup.py"],
        )
        for source in sources
    ]


@cache
def require_compiler() -> None:
    """Exit at once with a clear message if this machine cannot compile extensions."""
    include = {sysconfig.get_path(name) for name in ("include", "platinclude")}
    command = compiler()
    program = "#include <Python.h>\n#ifdef __linux__\n#include <linux/fs.h>\n#endif\n"
    if sys.maxsize < 1 << 32:
        sys.exit(
            "\ndengine cannot be built here: a node needs a 64-bit system and Python. Nothing was "
            "installed.\nThe clients alone work with the wheel from `make pure-wheel`.\n"
        )
    if sys.platform not in ("linux", "darwin"):
        missing = f"a node runs on Linux and macOS, and this is {sys.platform}"
    elif shutil.which(command[0]) is None:
        missing = f"there is no C compiler: {command[0]} was not found"
    elif not any(Path(path, "Python.h").exists() for path in include):
        missing = f"the C headers of this Python ({sys.version.split()[0]}) are not installed"
    else:
        tried = subprocess.run(
            [*command, *(f"-I{path}" for path in include), "-xc", "-", "-fsyntax-only"],
            input=program,
            capture_output=True,
            text=True,
        )
        if tried.returncode == 0:
            return
        why = next((line for line in tried.stderr.splitlines() if "error" in line), "")
        missing = f"{command[0]} does not compile: {why or f'status {tried.returncode}'}"
    sys.exit(f"\ndengine cannot be built here, {missing}. Nothing was installed.\n{TO_INSTALL}\n")


class BuildIfPossible(build):
    """Checks for a compiler first, so that pip shows the reason and no other output."""

    def run(self) -> None:
        require_compiler()
        shutil.rmtree(BUILD / "wheel", ignore_errors=True)  # it may have modules that were deleted
        super().run()


class BuildInParallel(build_ext):
    """Translates and compiles in parallel, and prints a line per finished module."""

    def run(self) -> None:
        if not self.extensions:
            return
        require_compiler()
        if not has_nghttp2():
            print("building without gRPC, because libnghttp2-dev is not installed", file=sys.stderr)
        if self.inplace:
            self.build_lib, self.build_temp = str(BUILD / "lib"), str(OBJECTS)
        # A wheel's C files get the usual path if it is free, since ccache goes by the path too.
        is_usual = self.inplace or not TRANSLATED.exists()
        self.translate_and_compile(TRANSLATED if is_usual else BUILD / "wheel/c")

    def translate_and_compile(self, c_directory: Path) -> None:
        self.drop_stale()
        self.c_directory = c_directory
        waiting = extensions()
        # The runtime comes first and alone. That loads Cython, whose memory `jobs` must know of.
        sources = self.translate([waiting.pop()], c_directory, 0)
        while waiting:
            workers = jobs()
            size = workers * MODULES_PER_WORKER
            sources |= self.translate(waiting[:size], c_directory, workers)
            del waiting[:size]
        for extension in self.extensions:
            extension.sources = sources[extension.name]
        super().run()

    def translate(
        self, modules: list[Extension], c_directory: Path, workers: int
    ) -> dict[str, list[str]]:
        """Run Cython in new worker processes, and return the C files of each module."""
        translated = cythonize(
            modules,
            build_dir=str(c_directory),
            compiler_directives=DIRECTIVES,
            shared_utility_qualified_name=RUNTIME,
            shared_utility_features_disabled=["MemoryView"],
            nthreads=workers,
            force=self.force,
            annotate=os.environ.get("DENGINE_ANNOTATE") == "1",
            cache="CYTHON_CACHE_DIR" in os.environ,
        )
        return {module.name: module.sources for module in translated}

    def copy_extensions_to_source(self) -> None:
        self.force = True  # those of the other flavour may be newer
        super().copy_extensions_to_source()

    def drop_stale(self) -> None:
        """Delete C files older than this file, which may have had other directives."""
        changed = Path(__file__).stat().st_mtime
        for c in TRANSLATED.rglob("*.c"):
            if c.stat().st_mtime < changed:
                c.unlink()

    def compile_if_stale(self, extension: Extension) -> bool:
        """Build the extension. Return False if it was up to date."""
        if is_in_library(extension):
            inputs = extension.sources + extension.depends
            if is_stale := self.force or newer_group(inputs, self.object_of(extension)):
                self.compiler.compile(
                    extension.sources,
                    self.build_temp,
                    extension.define_macros,
                    extension.include_dirs,
                    extra_postargs=extension.extra_compile_args,
                )
            return is_stale
        built = Path(self.get_ext_fullpath(extension.name))
        before = built.exists() and built.stat().st_mtime_ns
        self.build_extension(extension)
        return built.stat().st_mtime_ns != before

    def object_of(self, extension: Extension) -> str:
        source = self.c_directory / f"{extension.name.replace('.', os.sep)}.c"
        return self.compiler.object_filenames([str(source)], output_dir=self.build_temp)[0]

    def link_library(self) -> Extension:
        objects = [*map(self.object_of, filter(is_in_library, extensions(["*/*"])))]
        library = Extension(
            LIBRARY,
            [],
            extra_objects=objects,
            depends=objects,
            extra_link_args=["-pthread", *SANITIZE],
        )
        library._needs_stub = False  # setuptools sets this for the extensions that it was given
        self.build_extension(library)
        return library

    def build_extensions(self) -> None:
        with ThreadPoolExecutor(jobs()) as pool:
            # The largest first, so that no core is left alone with one at the end.
            by_size = sorted(self.extensions, key=lambda e: -os.path.getsize(e.sources[0]))
            work = {pool.submit(self.compile_if_stale, e): e for e in by_size}
            for done, future in enumerate(as_completed(work), 1):
                if future.result():
                    line = f"[{done}/{len(work)}] {work[future].name} ({FLAVOUR})"
                    print(line, file=sys.stderr, flush=True)
        self.extensions = [each for each in self.extensions if not is_in_library(each)]
        if MODULES:
            self.extensions.append(self.link_library())


if __name__ == "__main__":  # Cython's worker processes may import this file
    setup(
        ext_modules=extensions(),
        cmdclass={"build": BuildIfPossible, "build_ext": BuildInParallel},
        options={"build": {"build_base": str(BUILD / "wheel")}},
    )

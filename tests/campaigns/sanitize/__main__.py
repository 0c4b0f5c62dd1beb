"""Build _core with sanitizers and run tests under them.

    python -m tests.campaigns.sanitize [asan] [tsan] [store] [--short] [--seconds 300]

A part fails if a run exits with an error, or if the sanitizer misses a deliberate fault. Builds go
to build/sanitize, a copy of this checkout, so the modules imported here are not replaced. The
workloads for ThreadSanitizer are in races.pyx and threads.py.

    asan    AddressSanitizer and UBSan on all decoders and the in-process tests of the core
    tsan    ThreadSanitizer on the job ring, workers and pinned trees without the GIL, and on Store
    store   eight threads and a metrics scraper on a release Store, compared with a locked dict

`--short` is the form for `.ci/run full`, without ThreadSanitizer.
"""

import argparse
import os
import platform
import subprocess
import sys
import time
from pathlib import Path

from tests.sim.live import COUNTED
from tests.support.builds import ROOT, build

TREE = ROOT / "build" / "sanitize"
# Everything that parses external input, and all tests of _core that run in one process.
ASAN_TESTS = [
    "tests/core",
    "tests/http",
    "tests/node/test_peer.py",
    "tests/store/test_store.py",
    "tests/store/test_directory.py",
    "tests/store/test_history.py",
    "tests/etcd/test_protobuf.py",
    "--numprocesses",
    "2",
    "--dist",
    "worksteal",
    "-k",
    "not bounded_fragmentation and not no_thrashing",
]  # they would measure ASan
ASAN_SHORT = [
    *(
        f"tests/core/test_{name}.py"
        for name in ("codec", "frames", "meta", "recovery", "snapshot", "wire")
    ),
    "tests/http/test_fuzz.py",
    "tests/http/test_vectors.py",
    "tests/node/test_peer.py",
    "tests/etcd/test_protobuf.py",
    "-k",
    "not every_flipped and not every_truncation and not invents_an_entry",
]
# The short form instruments only these modules, which parse external input.
DECODERS = """base/crc raft/wire raft/members disk/record disk/recovery disk/segments disk/jobs
    disk/hard_state store/command store/txn_codec store/machine_log store/tokens
    snapshot/file snapshot/items snapshot/metadata snapshot/leases node/peer node/inbound
    http/request http/headers http/body http/server http/protobuf http/http2"""
# Test modules to compile.
MODULES = {"asan": "sanitize/* sim/* torture/*", "tsan": "sanitize/* sim/store"}
RUNTIMES = {"asan": "libasan", "tsan": "libtsan"}
PLANTS = {
    "asan": {
        "over-read": "AddressSanitizer: heap-buffer-overflow",
        "use-after-free": "AddressSanitizer: heap-use-after-free",
        "misaligned": "runtime error: store to misaligned address",
    },
    "tsan": dict.fromkeys(("written", "refs", "job"), "ThreadSanitizer: data race"),
}
SECONDS, SHORT_SECONDS = 300, 6  # duration of the Store stress test
OPTIONS = {
    # CPython leaks too much for detect_leaks; the debug build checks leaks (tests/conftest.py).
    "ASAN_OPTIONS": "detect_leaks=0:abort_on_error=0:halt_on_error=1:"
    "detect_stack_use_after_return=1:malloc_context_size=8",
    "UBSAN_OPTIONS": "print_stacktrace=1:halt_on_error=1",
    "TSAN_OPTIONS": "halt_on_error=0:exitcode=66:second_deadlock_stack=1:report_signal_unsafe=0",
    "PYTHONMALLOC": "malloc",  # pymalloc's arenas would hide over-reads
    "PYTHONHASHSEED": "0",
}


def library(name: str) -> str:
    """Return the path of a sanitizer runtime, which must be preloaded."""
    out = subprocess.run(
        [os.environ.get("CC", "gcc"), f"-print-file-name={name}.so"],
        check=True,
        capture_output=True,
        text=True,
    )
    return str(Path(out.stdout.strip()).resolve())


def command(flavour: str, *arguments: str) -> tuple[list[str], dict[str, str]]:
    """Return the command and environment that run Python with the runtime preloaded."""
    print("$", *arguments, flush=True)
    # Disable address randomization: ThreadSanitizer needs fixed address ranges.
    return (
        ["setarch", platform.machine(), "-R", sys.executable, *arguments],
        {**os.environ, **OPTIONS, "LD_PRELOAD": library(RUNTIMES[flavour])},
    )


def fails(flavour: str, *arguments: str) -> bool:
    line, env = command(flavour, *arguments)
    return subprocess.run(line, cwd=TREE, env=env).returncode != 0


def unnoticed(flavour: str) -> list[str]:
    """Return a failure for each deliberate fault that the sanitizer does not report."""
    failures = []
    for plant, report in PLANTS[flavour].items():
        line, env = command(flavour, "-m", "tests.campaigns.sanitize.plant", plant)
        env["TSAN_OPTIONS"] += ":halt_on_error=1"  # exit at the first report
        done = subprocess.run(line, cwd=TREE, env=env, capture_output=True, text=True)
        if done.returncode == 0 or report not in done.stderr:
            print(done.stdout, done.stderr, sep="")
            failures.append(f"{flavour}: the deliberate fault '{plant}' was not reported")
    return failures


def asan(short: bool, seconds: int) -> list[str]:
    if short and not COUNTED:  # debug modules cannot be mixed with others
        build(TREE, "asan", "sanitize/*", only=DECODERS)
    else:
        build(TREE, "asan", MODULES["asan"])
    failures = unnoticed("asan")
    # Plugins may import third-party extensions that trigger reports of their own. Do not capture
    # file descriptors, or the report would be lost when the process exits.
    if fails(
        "asan",
        "-m",
        "pytest",
        "--capture=sys",
        "--tier=all",
        *(ASAN_SHORT if short else ASAN_TESTS),
    ):
        failures.append("asan: see above")
    return failures


def tsan(short: bool, seconds: int) -> list[str]:
    build(TREE, "tsan", MODULES["tsan"])
    failures = unnoticed("tsan")
    share = str(max(2, seconds // 5))
    if fails("tsan", "-m", "tests.campaigns.sanitize.race", "--seconds", share):
        failures.append("tsan: data race in the job ring, watermarks, reference counts or pins")
    if fails("tsan", "-m", "tests.campaigns.sanitize.threads", "--seconds", share):
        failures.append("tsan: data race in Store")
    return failures


def store(short: bool, seconds: int) -> list[str]:
    print("$ -m tests.campaigns.sanitize.threads --seconds", seconds, flush=True)
    done = subprocess.run(
        [sys.executable, "-m", "tests.campaigns.sanitize.threads", "--seconds", str(seconds)],
        cwd=ROOT,
    )
    return ["store: contents differ from the reference dict"] if done.returncode else []


PARTS = {"asan": asan, "tsan": tsan, "store": store}
SHORT_PARTS = ("asan", "store")  # ThreadSanitizer needs a build of all modules


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("parts", nargs="*", help=f"any of {', '.join(PARTS)} (default: all)")
    parser.add_argument(
        "--seconds",
        type=int,
        help=f"duration of the Store stress test (default: {SECONDS}, "
        f"or {SHORT_SECONDS} with --short)",
    )
    parser.add_argument("--short", action="store_true", help="run the subset used in CI")
    args = parser.parse_args()
    seconds = args.seconds or (SHORT_SECONDS if args.short else SECONDS)
    unknown = set(args.parts) - set(PARTS)
    if unknown:
        parser.error(f"unknown: {', '.join(sorted(unknown))}")
    failures = []
    for name in args.parts or (SHORT_PARTS if args.short else PARTS):
        start = time.monotonic()
        found = PARTS[name](args.short, seconds)
        failures += found
        print(
            f"==== {name}: {'clean' if not found else 'FAILED'}, {time.monotonic() - start:.0f} s",
            flush=True,
        )
    for failure in failures:
        print(failure, file=sys.stderr)
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())

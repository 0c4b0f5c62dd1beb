"""A performance guard that compares the instruction counts of core operations with guard.json.

    python -m tests.campaigns.guard           fails if an operation takes 3 % more instructions
    python -m tests.campaigns.guard --update  rewrites the file; explain the change in the commit

An improvement of over 3 % passes, with a reminder to update the file.

Callgrind does the counting, so the machine's load matters little. Each operation runs n and 3n
times, the difference gives the cost of 2n, and the median of three such rounds is used.

The counts depend on the compiler, interpreter and C library, so the guard is skipped, with exit
status 77, if these differ from the ones in the file. glibc is forced to use its baseline x86-64
routines, so the processor matters only if it lacks a CRC instruction. The operations are in
tests/sim/work.pyx, except those that need Python.

The guard also fails if the set of operations changes. It is skipped in a debug build, and without
Valgrind.
"""

import argparse
import asyncio
import gc
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from statistics import median

FILE = Path(__file__).with_suffix(".json")
TOLERANCE = 0.03
PAYLOAD = b"p" * 256  # gives a 288-byte record
KEY, VALUE = b"k" * 16, b"v" * 64
REQUEST = b"GET /kv/a HTTP/1.1\r\nHost: x\r\nUser-Agent: guard\r\nAccept: */*\r\n\r\n"
MARK = "dengine_mark"
ROUNDS = 3  # the median is used
TIMEOUT_S = 600
SKIPPED = 77  # the exit status, as in Automake
# Pins glibc's choice of routines and their size thresholds, which depend on the processor.
FIXED = ":".join(
    [
        "glibc.cpu.hwcaps="
        + ",".join(
            f"-{name}"
            for name in (
                "AVX2",
                "AVX",
                "AVX512F",
                "AVX512VL",
                "AVX512BW",
                "ERMS",
                "FSRM",
                "SSSE3",
                "SSE4_1",
                "SSE4_2",
                "BMI2",
                "LZCNT",
                "MOVBE",
                "RTM",
            )
        ),
        "glibc.cpu.x86_non_temporal_threshold=0xc0000",
        "glibc.cpu.x86_rep_movsb_threshold=0x1000",
        "glibc.cpu.x86_rep_stosb_threshold=0x1000",
    ]
)
ENVIRONMENT = {
    "PYTHONHASHSEED": "0",
    "PYTHONDONTWRITEBYTECODE": "1",
    "GLIBC_TUNABLES": FIXED,
    "LC_ALL": "C",
}
Work = Callable[[int], object]


# ---------------------------------------------------------------------------- run under Callgrind
class Transport:
    """A fake transport that counts the responses of an HTTP connection."""

    def __init__(self) -> None:
        self.answers = 0

    def write(self, data: bytes) -> None:
        self.answers += 1

    def get_extra_info(self, name: str) -> None:
        """Report no socket and no TLS."""


def compiled() -> Iterator[tuple[str, int, Work]]:
    """Yield (name, n, function that runs it n times) for the operations that run purely in C."""
    from tests.sim import work

    store, applying = work.StoreWork(), work.ApplyWork()
    logging, rounds = work.LogWork(), work.RaftWork()
    page = bytes(range(256)) * 16
    yield "crc 288 B", 2000, lambda n: work.crc(page[:288], n)
    yield "crc 4 KiB", 400, lambda n: work.crc(page, n)
    yield "record encode 288 B", 2000, lambda n: work.encode_records(PAYLOAD, n)
    yield "record check 288 B", 2000, lambda n: work.check_records(PAYLOAD, n)
    yield "frame check 4 KiB", 400, lambda n: work.check_frames(page, n)
    yield "encode_put", 2000, lambda n: work.encode_puts(KEY, VALUE, n)
    yield "append, batches of 30", 1500, lambda n: logging.append(PAYLOAD, n)
    yield "raft round of 100, 3 nodes", 200, rounds.rounds
    yield "apply a put", 2000, applying.puts
    yield "apply a put, with history", 2000, work.ApplyWork(16 << 20).puts
    yield "kv get", 2000, store.get
    yield "kv put", 2000, store.put
    yield "kv put and delete of a new key", 2000, store.put_and_delete
    yield "scan an item", 4000, store.scan


def counter() -> Callable[[str, int, Work], None]:
    """Return a function that runs one operation between Callgrind dump markers."""
    from tests.sim import work

    # Leave Python's allocator with free pages, and start each round at a different offset in them.
    # At a page boundary, every operation would allocate and release a page.
    held: list[object] = [bytes(400) for _ in range(8000)][::1000]

    def count(name: str, n: int, operate: Work) -> None:
        operate(n)  # warm up
        for _ in range(ROUNDS):
            held.extend(bytes(size) for size in range(16, 480, 16))
            print(f"{name}\t{n}", flush=True)
            work.mark()
            operate(n)
            work.mark()
            operate(3 * n)
            work.mark()

    gc.disable()
    return count


async def measure(directory: Path) -> None:
    """Run all operations, printing their names in order."""
    import dengine
    from dengine._core.http.server import HttpServer
    from tests.sim.fake_driver import FakeDriver

    count = counter()
    for name, n, operate in compiled():
        count(name, n, operate)

    # The threshold and the interval are never reached, so the flusher stays idle.
    lazy = {"Batch": {"threshold": 1_000_000, "interval_ms": 10_000}}
    # Likewise the record of times: valgrind makes a few hundred puts last a whole period of it.
    dengine.store._unshared.PERIOD_MS = 10**9
    with dengine.open(directory / "store", strategy="MemFirst", flush_policy=lazy) as store:
        store[KEY] = VALUE
        count("Store.get", 2000, lambda n: [store.get(KEY) for _ in range(n)])
        count("Store.put, MemFirst", 500, lambda n: [store.put(KEY, VALUE) for _ in range(n)])

        def batches(n: int) -> None:
            for _ in range(n):
                with store.batch() as b:
                    for _ in range(100):
                        b[KEY] = VALUE

        count("Store.batch of 100 puts, MemFirst", 50, batches)
        keys = [KEY + b"%d" % i for i in range(3)]
        store.update(dict.fromkeys(keys, VALUE))
        compare = [{"key": key, "version": {">": 0}} for key in keys]
        then = [{"put": {"key": key, "value": VALUE}} for key in keys]
        assert store.txn(compare, then).succeeded
        count(
            "Store.txn, 3 compared, 3 put",
            200,
            lambda n: [store.txn(compare, then) for _ in range(n)],
        )

    async with dengine.Engine.open(directory / "engine") as engine:
        await engine.put(KEY, VALUE)
        count("Engine.get_eventual", 2000, lambda n: [engine.get_eventual(KEY) for _ in range(n)])

    driver, transport = FakeDriver(), Transport()
    driver.put(b"a", VALUE)
    connection = HttpServer(driver, default_policy=2)()
    connection.connection_made(transport)
    count("HTTP GET", 500, lambda n: [connection.data_received(REQUEST) for _ in range(n)])
    assert transport.answers == 500 * (1 + 4 * ROUNDS)
    connection.connection_lost(None)


# ---------------------------------------------------------------------------- counting
def counted(*python_args: str) -> dict[str, float]:
    """Return the instruction count of each operation, by name.

    `python_args` replace the default measuring program, which is this module with --measure.
    """
    with tempfile.TemporaryDirectory(prefix="dengine-guard-") as scratch:
        out = Path(scratch, "out")
        command = [
            "valgrind",
            "--tool=callgrind",
            "--separate-threads=yes",
            f"--callgrind-out-file={out}",
            f"--dump-before={MARK}",
            sys.executable,
            *(python_args or ("-m", "tests.campaigns.guard", "--measure")),
            scratch,
        ]
        env = {name: value for name, value in os.environ.items() if not name.startswith("DENGINE")}
        env |= ENVIRONMENT
        done = subprocess.run(
            command, capture_output=True, text=True, timeout=TIMEOUT_S, env=env, cwd=FILE.parents[2]
        )
        if done.returncode:
            sys.exit(f"the operations failed under valgrind:\n{done.stdout}{done.stderr}")
        parts = {}
        for file in Path(scratch).glob("out.*"):  # out.<part>-<thread>
            head = file.read_text(errors="replace")
            if "thread: 1\n" in head:
                part = re.search(r"^part: (\d+)$", head, re.MULTILINE)
                total = re.search(r"^(?:summary|totals): (\d+)", head, re.MULTILINE)
                assert part is not None
                assert total is not None
                parts[int(part.group(1))] = int(total.group(1))
        return figures(done.stdout, parts)


def figures(output: str, parts: dict[int, int]) -> dict[str, float]:
    """Return instructions per operation. A round has three parts: setup, n runs and 3n runs."""
    found: dict[str, list[float]] = {}
    for number, line in enumerate(output.splitlines()):
        name, n = line.split("\t")
        once, thrice = parts[3 * number + 2], parts[3 * number + 3]
        found.setdefault(name, []).append((thrice - once) / (2 * int(n)))
    return {name: round(median(rounds), 1) for name, rounds in found.items()}


def tools() -> dict[str, str]:
    """Return the versions of the tools that affect the counts."""
    import Cython

    def first_line(*command: str) -> str:
        out = subprocess.run(command, capture_output=True, text=True, check=True)
        return out.stdout.splitlines()[0]

    return {
        "python": sys.version.replace("\n", " "),
        "compiler": first_line(os.environ.get("CC", "gcc"), "--version"),
        "cython": Cython.__version__,
        "valgrind": first_line("valgrind", "--version"),
        "libc": os.confstr("CS_GNU_LIBC_VERSION") or "",
        "machine": f"{os.uname().machine}, {'' if has_crc() else 'no '}CRC instruction",
    }


def has_crc() -> bool:
    """Return whether the processor has CRC instructions. Otherwise CRC-32C uses tables."""
    known = Path("/proc/cpuinfo").read_text().split()
    return {"sse4_2", "pclmulqdq"} <= {*known} or {"crc32", "pmull"} <= {*known}


# ---------------------------------------------------------------------------- comparison
def compare(before: dict[str, float], now: dict[str, float]) -> tuple[list[str], list[str]]:
    """Return a table and the failures. An added or removed operation is a failure too."""
    table = [f"{'operation':34} {'before':>10} {'now':>10} {'change':>8}"]
    wrong = []
    for name in {**before, **now}:
        if name not in before or name not in now:
            wrong.append(f"{name}: only {'counted' if name in now else 'in the file'}")
            continue
        change = now[name] / before[name] - 1
        table.append(f"{name:34} {before[name]:>10.1f} {now[name]:>10.1f} {change:>+8.1%}")
        if change > TOLERANCE:
            wrong.append(f"{name}: {change:+.1%} instructions")
        elif change < -TOLERANCE:
            table[-1] += "  better: update the file to keep this gain"
    return table, wrong


def skipped(update: bool = False) -> str:
    """Return why the guard cannot run here, or "" if it can."""
    from tests.sim.live import COUNTED

    if shutil.which("valgrind") is None:
        return "valgrind is not installed"
    if COUNTED:
        return "this is a debug build"
    if update:
        return ""
    before, now = json.loads(FILE.read_text())["tools"], tools()
    others = [
        f"{name} is {now.get(name)!r}, not {before.get(name)!r}"
        for name in {**before, **now}
        if before.get(name) != now.get(name)
    ]
    return f"the baseline was recorded with other tools: {'; '.join(others)}" if others else ""


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--update", action="store_true", help=f"write {FILE.name}")
    parser.add_argument("--measure", type=Path, help=argparse.SUPPRESS)
    args = parser.parse_args()
    if args.measure:
        asyncio.run(measure(args.measure))
        return 0
    if why := skipped(args.update):
        print(f"SKIPPED guard: {why}")
        return SKIPPED
    before = json.loads(FILE.read_text())["instructions"] if FILE.exists() else {}
    now = counted()
    table, wrong = compare(before, now)
    print(*table, sep="\n")
    if args.update:
        FILE.write_text(json.dumps({"tools": tools(), "instructions": now}, indent=1) + "\n")
        print(f"guard: wrote {FILE.name}; explain in the commit why the counts changed")
        return 0
    for line in wrong:
        print(f"guard: {line}", file=sys.stderr)
    if wrong:
        print(
            f"guard: regression of over {TOLERANCE:.0%}; fix it, or run `make guard UPDATE=1` "
            "and give the reason in the commit",
            file=sys.stderr,
        )
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())

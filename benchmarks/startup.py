"""The run time of short programs, against a script that writes one key with diskcache.

Two scripts open an existing store, write a key and exit. The third program is `dengine get --dir`.
Every run finds the store closed and its modules compiled to bytecode.
"""

import os
import subprocess
import sys
import time
from functools import partial
from pathlib import Path

from benchmarks.harness.program import (
    ROOT,
    Measurements,
    add_against,
    argument_parser,
    in_turns,
    installed,
    present,
    print_ratios,
    save,
    scratch,
    trees,
)

LIMIT_S = 60
WRITE = "import sys, {0}\nwith {0}.{1}(sys.argv[1]) as store: store['k'] = 'v'"
PROGRAMS = {
    "script with open": ["-c", WRITE.format("dengine", "open")],
    "script with connect": ["-c", WRITE.format("dengine", "connect")],
    "dengine get --dir": ["-m", "dengine", "get", "k", "--dir"],
}
# diskcache imports Django if it can, which takes longer than all the rest.
PEER = ["-c", "import sys; sys.modules['django'] = None\n" + WRITE.format("diskcache", "Cache")]


def run(arguments: list[str], directory: Path, tree: Path) -> float:
    started = time.perf_counter()
    # No timeout: subprocess would poll for the exit, at intervals of up to 50 ms.
    subprocess.check_call(
        [sys.executable, *arguments, directory],
        cwd=tree,
        env=os.environ | {"PYTHONPATH": str(tree), "PYTHONDONTWRITEBYTECODE": ""},
        stdout=subprocess.DEVNULL,
    )
    elapsed = time.perf_counter() - started
    # The helper process of a shared store may outlive the program.
    subprocess.check_call(["flock", "--wait", str(LIMIT_S), directory / "lock", "true"])
    return elapsed


def main() -> None:
    parser = argument_parser(__doc__, rounds=11)
    add_against(parser)
    options = parser.parse_args()
    versions = present({"diskcache": installed("diskcache")})
    results: Measurements = {}
    with scratch(options) as directory:
        peers = {name: partial(run, PEER, directory / name, ROOT) for name in versions}
        for program, arguments in PROGRAMS.items():
            systems = {
                name: partial(run, arguments, directory / str(i), tree)
                for i, (name, tree) in enumerate(trees(options).items())
            } | peers
            in_turns("warm-up", 1, systems)
            results[program] = in_turns(program, options.rounds, systems)
    print_ratios("From the start of a process to its exit", results, lambda _: "s")
    save(options, results, versions)


if __name__ == "__main__":
    main()

"""The latency of single calls and of the core's hot paths, measured by pytest-benchmark.

Other arguments go to pytest, such as `-k Client` or `--benchmark-histogram`.
"""

import json
import sys
from pathlib import Path

import pytest
from pytest_benchmark.session import PerformanceRegression

from benchmarks.harness.program import argument_parser, save, scratch


def main() -> None:
    options, others = argument_parser(__doc__, seconds=0.5).parse_known_args()
    with scratch(options) as directory:
        output = directory / "calls.json"
        arguments = [
            str(Path(__file__).parent),
            f"--basetemp={directory / 'data'}",
            f"--benchmark-max-time={options.seconds}",
            f"--benchmark-json={output}",
        ]
        try:
            status = pytest.main([*arguments, *others])
        except PerformanceRegression:  # the slower calls have been listed
            status = 1
        if status:
            sys.exit(status)
        found = json.loads(output.read_text())["benchmarks"]
    medians = {each["name"].removeprefix("test_"): each["stats"]["median"] for each in found}
    save(options, {name: {"dengine": [seconds]} for name, seconds in medians.items()})


if __name__ == "__main__":
    main()

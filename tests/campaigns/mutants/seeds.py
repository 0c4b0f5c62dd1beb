"""Runs simulator seeds until one fails, and prints the seed, the step count and the error as
JSON."""

import json
import re
import sys

from tests.sim.run import run

CHECK = re.compile(r"invariant violated: [^;]*|AssertionError\(.*?['\"]\)")


def main() -> None:
    steps = 0
    for seed in range(1, int(sys.argv[1]) + 1):
        try:
            steps += run(seed).cluster.steps
        except Exception as error:
            failed = getattr(error, "run", None)
            steps += failed.cluster.steps if failed is not None else 0
            text = f"{type(error).__name__}: {error}"
            failed_check = CHECK.search(text)  # why a node stopped
            text = failed_check[0] if failed_check else text.split("[")[0].split("(")[0]
            text = re.sub(r"<[^>]*>|b'[^']*'", "it", text)
            print(json.dumps({"seeds": seed, "steps": steps, "check": re.sub(r"\d+", "N", text)}))
            return
    print(json.dumps({"seeds": None, "steps": steps, "check": ""}))


if __name__ == "__main__":
    main()

"""Print the hash of each function in the given files as JSON, with the dengine on the path."""

import ast
import json
import os
import sys
import tokenize

from dengine._machines.sources import function_hash


def hashes_in(path: str) -> dict[str, str]:
    with tokenize.open(path) as file:
        lines = file.readlines()
    found = {}
    for node in ast.walk(ast.parse("".join(lines))):
        if isinstance(node, ast.FunctionDef):
            first = min(each.lineno for each in (node, *node.decorator_list))
            found[f"{node.name}:{first}"] = function_hash(lines[first - 1 :])
    return found


if __name__ == "__main__":
    paths = sys.argv[1:]
    prefix = os.path.commonpath(paths)
    hashes = {
        f"{path.removeprefix(prefix)} {name}".strip(): hash
        for path in paths
        for name, hash in hashes_in(path).items()
    }
    print(json.dumps(hashes))

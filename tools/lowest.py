"""Prints pip requirements for the lowest versions that users may have: `make test-lowest`."""

import re
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
OPTIONAL = ("pydantic", "sqlmodel", "attrs")  # dengine uses them if a program does


def main() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    tested = project["optional-dependencies"]["test"]
    for requirement in (*project["dependencies"], *(r for r in tested if r.startswith(OPTIONAL))):
        print(re.sub(r">=([\d.]+).*", r"==\1", requirement))


if __name__ == "__main__":
    main()

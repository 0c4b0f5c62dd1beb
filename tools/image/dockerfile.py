"""Parses a Dockerfile and its .dockerignore. Instructions that ours does not use are errors."""

import json
import re
import shlex
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

KNOWN = (
    "ARG",
    "CMD",
    "COPY",
    "ENTRYPOINT",
    "ENV",
    "EXPOSE",
    "FROM",
    "HEALTHCHECK",
    "RUN",
    "STOPSIGNAL",
    "USER",
    "VOLUME",
    "WORKDIR",
)


class Step(NamedTuple):
    name: str
    text: str

    @property
    def flags(self) -> dict[str, str]:
        """--from=build -> {"from": "build"}"""
        return dict(re.findall(r"(?:^|\s)--([\w-]+)=(\S+)", self.text))

    @property
    def words(self) -> list[str]:
        """The arguments without flags, from either the shell form or the JSON form."""
        rest = re.sub(r"^(--\S+\s+)*(CMD\s+)?", "", self.text)
        return [*map(str, json.loads(rest))] if rest.startswith("[") else shlex.split(rest)


def steps(file: Path) -> Iterator[Step]:
    lines = [line for line in file.read_text().splitlines() if not line.startswith("#")]
    for line in re.sub(r"\\\n\s*", " ", "\n".join(lines)).splitlines():
        if line.strip():
            name, _, text = line.strip().partition(" ")
            if name not in KNOWN:
                raise ValueError(f"{file}: tools/image does not support the instruction {name}")
            yield Step(name, text.strip())


def expand(text: str, values: Mapping[str, str]) -> str:
    """Expand $NAME and ${NAME}. Unset variables are empty, as in a shell."""
    return re.sub(r"\$(?:\{(\w+)\}|(\w+))", lambda m: values.get(m[1] or m[2], ""), text)


def context(folder: Path) -> Iterator[Path]:
    """Yield the files of the build context. The last matching .dockerignore rule wins."""
    lines = (folder / ".dockerignore").read_text().splitlines()
    rules = [
        (not line.startswith("!"), pattern(line.removeprefix("!")))
        for line in lines
        if line and not line.startswith("#")
    ]
    for top in sorted(folder.iterdir()):
        if top.name.startswith(".") or top.name == "build":  # large, and ignored by `*`
            continue
        for path in [top] if top.is_file() else top.rglob("*"):
            name = str(path.relative_to(folder))
            ignored = [ignore for ignore, rule in rules if rule.match(name)]
            if path.is_file() and not (ignored and ignored[-1]):
                yield path


def pattern(text: str) -> re.Pattern[str]:
    parts = {"**/": "(?:.*/)?", "*": "[^/]*"}
    inner = re.sub(r"\*\*/|\*|[^*]+", lambda m: parts.get(m[0], re.escape(m[0])), text)
    return re.compile(f"{inner}(?:/|$)")

"""The report: one page of HTML from the files that --json wrote, and the tables of a document.

    python -m benchmarks.page build/bench/*.json --out build/bench/index.html
    python -m benchmarks.page build/bench/*.json --markdown docs/internals/benchmarks.md

The page needs nothing but itself. In the document each table stands between two comments,
`<!-- table: goals -->` and `<!-- end -->`, and is replaced. A file that cannot be read is named,
the others are shown, and the exit status is 1.
"""

import argparse
import json
import re
import sys
from collections.abc import Iterator, Mapping, Sequence
from html import escape
from pathlib import Path
from statistics import median
from textwrap import fill

from benchmarks import plot
from benchmarks.common import NOISY
from benchmarks.goals import GOALS, OPEN, rows, speed_of
from benchmarks.sections import Content, Section, place, section

WIDTH = 120             # of a line in a document
STYLE = """
:root { --text: #1d2733; --dim: #66737f; --grid: #e4e9ee; --back: #fff; --met: #23835a;
  --missed: #c4502f; --c0: #2b6c99; --c1: #d98032; --c2: #3c9a79; --c3: #8b64ac; --c4: #a9832c;
  --c5: #b9546b; --c6: #7d8b96 }
@media (prefers-color-scheme: dark) { :root { --text: #dfe6ec; --dim: #93a0ab; --grid: #2b353f;
  --back: #141b22; --met: #55b98a; --missed: #ee8462; --c0: #6aa9d6; --c1: #e6a262 } }
body { font: 16px/1.55 system-ui, sans-serif; color: var(--text); background: var(--back);
  max-width: 62rem; margin: 3rem auto 6rem; padding: 0 1.2rem }
h1 { font-weight: 600; font-size: 2rem; margin-bottom: 0 }
h2 { font-weight: 600; font-size: 1.25rem; margin: 3.5rem 0 0 }
a { color: var(--c0) } p { color: var(--dim); margin: .3rem 0 1.2rem; max-width: 46rem }
.sum { font-size: 1.2rem; color: var(--text); margin-top: 2rem }
.scroll { overflow-x: auto } summary { cursor: pointer; color: var(--dim); margin-top: .8rem }
table { border-collapse: collapse; font-size: .84rem; font-variant-numeric: tabular-nums }
table.goals { width: 100% }
td, th { padding: .32rem .9rem .32rem 0; border-bottom: 1px solid var(--grid); text-align: left;
  vertical-align: top }
th { font-weight: 500; color: var(--dim) } .number { text-align: right } td { white-space: nowrap }
.goals td { white-space: normal }
.met { color: var(--met); fill: var(--met) } .missed { color: var(--missed); fill: var(--missed) }
svg .met { fill: var(--met) } svg .missed { fill: var(--missed) }
td.met, td.missed { font-weight: 600 } td.figure, td:last-child { white-space: nowrap }
.figure small { display: block; color: var(--dim) }
svg.distance { width: 120px; height: 12px }
pre { font-size: .84rem; overflow-x: auto; background: var(--grid); padding: .8rem 1rem;
  border-radius: 6px }
"""
FLAMES = """<h2>Flame graphs</h2>
<p>Those above are of a run, by perf: the system's and the core's functions. One of any process,
with the names of Python's functions, for ten seconds, as root; it opens in a browser:</p>
<pre>.venv/bin/py-spy record --native --duration 10 --pid PID --output flames.svg</pre>"""
TABLE = re.compile(r"(<!-- table: ([\w-]+) -->\n).*?(<!-- end -->)", re.DOTALL)


def read(files: Sequence[Path]) -> tuple[list[Content], list[str]]:
    """What can be shown, in order, and what is wrong with the others."""
    contents: list[Content] = []
    wrong = []
    for file in files:
        try:
            content = json.loads(file.read_text())
            section(content)
            contents.append(content | {"name": file.stem})
        except (OSError, ValueError, KeyError, TypeError, AttributeError, IndexError) as error:
            wrong.append(f"{file.name} is left out: {type(error).__name__}: {error}")
    return sorted(contents, key=place), wrong


def measured(contents: Sequence[Content]) -> dict[str, list[float | None]]:
    """Of each goal what was measured last."""
    found: dict[str, list[float | None]] = {}
    for content in sorted(contents, key=lambda c: str(c.get("when"))):
        found |= content.get("goals", {})
    return found


# ---------------------------------------------------------------- HTML
def is_number(said: str) -> bool:
    return said[:1].isdigit() or not said


def table(head: Sequence[str], body: Sequence[Sequence[str]]) -> str:
    numbers = [all(is_number(row[i]) for row in body) for i in range(len(head))]
    kinds = [' class="number"' if number else "" for number in numbers]
    top = "".join(f"<th{kind}>{escape(name)}" for kind, name in zip(kinds, head, strict=True))
    lines = ("<tr>" + "".join(f"<td{kind}>{escape(said)}" for kind, said in zip(
        kinds, row, strict=True)) for row in body)
    return f'<div class="scroll"><table><tr>{top}{"".join(lines)}</table></div>'


def goals(found: Mapping[str, Sequence[float | None]]) -> Iterator[str]:
    judged = list(rows(found))
    counts = {verdict: sum(row[-1] == verdict for row in judged) for verdict in ("met", "missed")}
    yield f'<p class="sum">{counts["met"]} of {len(judged)} goals are met, {counts["missed"]} '
    yield f'missed, {len(judged) - sum(counts.values())} not measured.</p><div class="scroll">'
    yield "<table class='goals'><tr><th>what<th>goal<th>measured<th>at the published speed<th><th>"
    speed = speed_of(found)
    for (name, goal), (work, said, *figures, verdict) in zip(GOALS.items(), judged, strict=True):
        drawn = ""
        if figures[0] and figures[0] != "errors":
            middle = goal.scaled(median(m for m in found[name] if m is not None), speed)
            drawn = plot.distance(middle / goal.limit if goal.end == "at least"
                                  else max(goal.limit, 1e-9) / max(middle, 1e-9))
        cells = (f'<td class="figure">{escape(figure).replace(" (", "<small>").replace(")", "")}'
                 for figure in figures)
        yield (f"<tr><td>{escape(work)}<td>{escape(said)}{''.join(cells)}<td>{drawn}"
               f'<td class="{verdict}">{verdict}')
    yield "</table></div>"


def shown(part: Section, content: Content) -> str:
    said = [content["peers"]] if content.get("peers") else []
    said += [f"{k.replace('_', ' ')} {v}" for k, v in content["arguments"].items()
             if k not in ("json", "dir", "only") and v != "None" and len(v) < 40]
    if content.get("others", 0.0) > NOISY:
        said.append(f"other processes took {content['others']:.0%} of the processors meanwhile")
    details = f"<details><summary>figures</summary>{table(part.head, part.rows)}</details>"
    files = " · ".join(f'<a href="{escape(name)}">{escape(name)}</a>' for name in part.beside)
    return (f"<h2>{escape(part.title)}</h2><p>{escape(part.about)}</p>{part.drawn}"
            + (details if part.drawn else table(part.head, part.rows))
            + (f"<p>{files}</p>" if files else "")
            + f"<p><small>{escape('; '.join([content.get('when', ''), *said]))}</small></p>")


def page(contents: Sequence[Content], wrong: Sequence[str] = ()) -> Iterator[str]:
    yield '<!doctype html><html lang="en"><meta charset="utf-8"><title>dengine: benchmarks</title>'
    yield '<meta name="viewport" content="width=device-width, initial-scale=1">'
    yield f"<style>{STYLE}{plot.STYLE}</style><h1>dengine: benchmarks</h1>"
    for said in dict.fromkeys(content["machine"] for content in contents):
        yield f"<p>{escape(said)}</p>"
    for said in wrong:
        yield f'<p class="missed">{escape(said)}</p>'
    yield from goals(measured(contents))
    for content in contents:
        yield shown(section(content), content)
    yield FLAMES


# ---------------------------------------------------------------- Markdown
def markdown(head: Sequence[str], body: Sequence[Sequence[str]]) -> str:
    lines = [head, ["---"] * len(head), *body]
    return "".join(f"| {' | '.join(cell.replace('|', '¦') for cell in row)} |\n" for row in lines)


def goal_of(line: str) -> str:
    """Of a row in the table of goals: its work, which others may have too, and what it is to be."""
    return " | ".join(line.split(" | ")[:2])


def filled(text: str, contents: Sequence[Content]) -> str:
    """The document with its tables from these files. What no file has stays as it is: a table, or
    a goal; and while there is such a goal, the machine that is named."""
    tables = {content["name"]: section(content) for content in contents}
    machines = dict.fromkeys(content["machine"] for content in contents)
    goals_now = list(rows(measured(contents)))

    def replaced(found: re.Match[str]) -> str:
        begin, name, end = found.groups()
        if name == "goals":
            old = {goal_of(line): line for line in found[0].splitlines()}
            made = "".join(
                f"{old.get(goal_of(line), line) if line.endswith(f'{OPEN} |') else line}\n"
                for line in markdown(
                    ["what", "goal", "measured", "at the published speed", "verdict"],
                    list(goals_now)).splitlines())
        elif name == "machine" and all(row[-1] != OPEN for row in goals_now):
            made = "".join(f"{fill(said, WIDTH)}\n" for said in machines)
        elif name in tables:
            made = markdown(tables[name].head, tables[name].rows)
        else:
            return found[0]
        return f"{begin}{made}{end}"

    return TABLE.sub(replaced, text)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0] if __doc__ else None)
    parser.add_argument("files", type=Path, nargs="+")
    parser.add_argument("--out", type=Path, help="the page")
    parser.add_argument("--markdown", type=Path, help="a document whose tables are replaced")
    options = parser.parse_args()
    contents, wrong = read(options.files)
    if options.out:
        options.out.write_text("\n".join(page(contents, wrong)) + "\n")
        print(f"written: {options.out}")
    if options.markdown:
        options.markdown.write_text(filled(options.markdown.read_text(), contents))
        print(f"written: {options.markdown}")
    print(*wrong, sep="\n", file=sys.stderr, end="\n" if wrong else "")
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())

"""Drawings in SVG that take their colours from the page around them: bars, lines, stacks.

It knows numbers and names, not what they mean. Widths are those of a text column; a drawing grows
with it.
"""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from html import escape
from statistics import median

from benchmarks.goals import number

WIDTH, NAMES, RIGHT = 760, 250, 70      # of a drawing; left of its bars, right of them
ROW, THICK = 20, 12
HIGH, GAP = 190, 34                     # of a panel of lines, and below it
STYLE = """
svg { width: 100%; height: auto; display: block; font: 11px system-ui, sans-serif }
svg text { fill: var(--text) } svg .dim { fill: var(--dim) } svg .on { fill: #fff }
svg .grid { stroke: var(--grid); stroke-width: 1 } svg .one { stroke: var(--dim); stroke-width: 1 }
svg .mark { stroke: var(--text); stroke-width: 2 } svg .spread { stroke: var(--text); opacity: .6 }
svg .c0 { fill: var(--c0) } svg .c1 { fill: var(--c1) } svg .c2 { fill: var(--c2) }
svg .c3 { fill: var(--c3) } svg .c4 { fill: var(--c4) } svg .c5 { fill: var(--c5) }
svg .c6 { fill: var(--c6) }
svg .pale { opacity: .45 }
svg polyline { fill: none; stroke-width: 2; stroke-linejoin: round }
svg polyline.c0 { stroke: var(--c0); fill: none } svg polyline.c1 { stroke: var(--c1); fill: none }
svg polyline.c2 { stroke: var(--c2); fill: none } svg polyline.c3 { stroke: var(--c3); fill: none }
"""


@dataclass(frozen=True)
class Bar:
    """`values` of several rounds, their median is drawn; `pale`: the same elsewhere, below it."""

    name: str
    values: Sequence[float]
    pale: Sequence[float] = ()
    mark: float | None = None


class Scale:
    """From numbers to places; logarithmic, from one power of ten to another or as near as fits."""

    def __init__(self, values: Sequence[float], start: float, end: float) -> None:
        good = [v for v in values if v > 0 and math.isfinite(v)] or [1.0]
        least, most = math.log10(min(good)), math.log10(max(good))
        self.least, self.most = math.floor(least + 1e-9), math.ceil(most - 1e-9)
        self.most = max(self.most, self.least + 1)
        self.start, self.end = start, end

    def at(self, value: float) -> float:
        part = (math.log10(max(value, 1e-12)) - self.least) / (self.most - self.least)
        return self.start + min(1.0, max(0.0, part)) * (self.end - self.start)

    def ticks(self) -> list[float]:
        step = max(1, round((self.most - self.least) / 6))
        return [10.0**n for n in range(self.least, self.most + 1, step)]


def drawing(height: float, parts: Sequence[str]) -> str:
    return f'<svg viewBox="0 0 {WIDTH} {height:g}" role="img">{"".join(parts)}</svg>'


def text(x: float, y: float, said: str, where: str = "start", kind: str = "") -> str:
    return (f'<text x="{x:.1f}" y="{y:.1f}" text-anchor="{where}" class="{kind}">'
            f"{escape(said)}</text>")


def line(x1: float, y1: float, x2: float, y2: float, kind: str) -> str:
    return f'<line x1="{x1:.1f}" y1="{y1:.1f}" x2="{x2:.1f}" y2="{y2:.1f}" class="{kind}"/>'


def rectangle(x: float, y: float, width: float, height: float, kind: str, title: str = "") -> str:
    return (f'<rect x="{x:.1f}" y="{y:.1f}" width="{max(0.5, width):.1f}" height="{height:g}" '
            f'rx="1.5" class="{kind}"><title>{escape(title)}</title></rect>')


def short(value: float) -> str:
    if value < 100_000 and value % 1000:
        return f"{value:g}"
    for size, letter in ((1e9, "G"), (1e6, "M"), (1e3, "k")):
        if value >= size:
            part = value / size
            return f"{part:.0f}{letter}" if part >= 10 else f"{part:.2g}{letter}"
    return f"{value:.3g}"


def bars(rows: Sequence[Bar], label: str, one: bool = False) -> str:
    """Lying bars on a logarithmic scale. With `one` they begin at 1: to the right is better."""
    scale = Scale([v for r in rows for v in (*r.values, *r.pale, *([r.mark] if r.mark else []))]
                  + ([1.0] if one else []), NAMES, WIDTH - RIGHT)
    height = ROW * len(rows) + 34
    parts = []
    for tick in scale.ticks():
        x = scale.at(tick)
        parts += [line(x, 0, x, height - 30, "grid"),
                  text(x, height - 17, short(tick), "middle", "dim")]
    begin = scale.at(1.0) if one else scale.start
    for i, row in enumerate(rows):
        y = i * ROW + 3
        middle = median(row.values)
        x = scale.at(middle)
        thick = THICK - 4 if row.pale else THICK
        said = f"{row.name}: {number(middle)}"
        parts += [text(NAMES - 8, y + 10, row.name, "end"),
                  rectangle(min(begin, x), y, abs(x - begin), thick,
                            "c1" if one and middle < 1 else "c0", said)]
        if row.pale:
            pale = scale.at(median(row.pale))
            parts.append(rectangle(min(begin, pale), y + thick, abs(pale - begin), 4, "c0 pale",
                                   f"{row.name}, on tmpfs: {number(median(row.pale))}"))
        ends = scale.at(min(row.values)), scale.at(max(row.values))
        parts.append(line(ends[0], y + thick / 2, ends[1], y + thick / 2, "spread"))
        if row.mark:
            at = scale.at(row.mark)
            parts.append(line(at, y - 2, at, y + THICK + 2, "mark"))
        right = max(ends[1], begin, scale.at(row.mark or 0), x,
                    scale.at(median(row.pale)) if row.pale else 0)
        parts.append(text(right + 6, y + 10, number(middle)))
    if one:
        parts.append(line(begin, 0, begin, height - 30, "one"))
    parts.append(text((NAMES + WIDTH - RIGHT) / 2, height - 3, label, "middle", "dim"))
    return drawing(height, parts)


def lines(panels: Mapping[str, Mapping[str, Sequence[tuple[float, float]]]], label: str) -> str:
    """A panel for each name, in it a line for each name: points (x, y), y logarithmic."""
    across = 2 if len(panels) in (2, 4) else min(3, len(panels))
    wide = WIDTH / across
    parts = []
    for i, (name, series) in enumerate(panels.items()):
        left, top = i % across * wide + 36, i // across * (HIGH + GAP)
        scale = Scale([y for points in series.values() for _, y in points], top + HIGH - 30,
                      top + 24)
        xs = sorted({x for points in series.values() for x, _ in points})
        along = {x: left + 10 + (wide - 80) * n / max(1, len(xs) - 1) for n, x in enumerate(xs)}
        parts.append(text(left, top + 12, f"{name}: {label}"))
        for tick in scale.ticks():
            y = scale.at(tick)
            parts += [line(left, y, left + wide - 60, y, "grid"),
                      text(left - 4, y + 4, short(tick), "end", "dim")]
        parts += [text(x, top + HIGH - 14, short(at), "middle", "dim") for at, x in along.items()]
        for n, (what, points) in enumerate(series.items()):
            places = [(along[x], scale.at(y)) for x, y in points]
            joined = " ".join(f"{x:.1f},{y:.1f}" for x, y in places)
            parts.append(f'<polyline points="{joined}" class="c{n}"/>')
            parts += [f'<circle cx="{x:.1f}" cy="{y:.1f}" r="3" class="c{n}"><title>'
                      f"{escape(what)}, {short(at)}: {number(value)}</title></circle>"
                      for (x, y), (at, value) in zip(places, points, strict=True)]
            parts += [rectangle(left + 4 + 100 * n, top + HIGH - 2, 8, 8, f"c{n}"),
                      text(left + 16 + 100 * n, top + HIGH + 6, what, kind="dim")]
    return drawing(math.ceil(len(panels) / across) * (HIGH + GAP) - 10, parts)


def shares(rows: Mapping[str, Mapping[str, float]]) -> str:
    """A bar for each name, parted from left to right; on its right the sum of its parts."""
    names = list(dict.fromkeys(part for row in rows.values() for part in row))
    begin, parts = 110, []
    for i, (name, row) in enumerate(rows.items()):
        y, x, total = i * 32 + 2, float(begin), sum(row.values()) or 1.0
        parts.append(text(begin - 8, y + 16, name, "end"))
        for part, value in row.items():
            width = value / total * (WIDTH - begin - RIGHT)
            parts.append(rectangle(x, y, max(0.0, width - 1), 22, f"c{names.index(part)}",
                                   f"{part}: {number(value)}"))
            if width > 34:
                parts.append(text(x + width / 2, y + 15, number(value), "middle", "on"))
            x += width
        parts.append(text(x + 6, y + 16, number(total)))
    below = len(rows) * 32 + 10
    for i, name in enumerate(names):
        x, y = begin + i % 3 * 200, below + i // 3 * 17
        parts += [rectangle(x, y, 9, 9, f"c{i}"), text(x + 14, y + 9, name, kind="dim")]
    return drawing(below + math.ceil(len(names) / 3) * 17, parts)


def distance(times: float) -> str:
    """How far from a goal, on a scale from a tenth to ten times: right of the middle is met."""
    at = 60 + 56 * max(-1.0, min(1.0, math.log10(max(times, 1e-9))))
    kind = "met" if times >= 1 else "missed"
    return ('<svg class="distance" viewBox="0 0 120 12">' + line(2, 6, 118, 6, "grid")
            + rectangle(min(60, at), 3, abs(at - 60), 6, kind, f"{times:.2f} of the goal")
            + line(60, 0, 60, 12, "mark") + "</svg>")


FLAMES = """<style>rect { stroke: #fff; stroke-width: .5 } text { font: 10px monospace }
.core { fill: #e08a3c } .else { fill: #ecd9a0 }</style>"""
CORE = "dengine."                       # begins the names of its own functions
LEAST = 0.002                           # of the width: what is narrower is left out


def flames(stacks: Mapping[tuple[str, ...], int]) -> str:
    """A flame graph, the outermost function at the bottom, as a file of its own."""
    total, wide, high = sum(stacks.values()), 1200, 15
    deepest = max((len(stack) for stack in stacks), default=1)
    parts = []
    level = [(0.0, 0, sorted(stacks.items()))]
    while level:
        above = []
        for left, depth, inside in level:
            groups: dict[str, list[tuple[tuple[str, ...], int]]] = {}
            for stack, count in inside:
                if len(stack) > depth:
                    groups.setdefault(stack[depth], []).append((stack, count))
            for name, own in groups.items():
                count = sum(n for _, n in own)
                part = count / total
                if part >= LEAST:
                    y = (deepest - depth - 1) * high
                    kind = "core" if name.startswith(CORE) else "else"
                    parts.append(
                        f'<g><title>{escape(name)}, {part:.1%}</title><rect x="{left * wide:.1f}" '
                        f'y="{y}" width="{part * wide:.1f}" height="{high}" class="{kind}"/>'
                        f'<text x="{left * wide + 3:.1f}" y="{y + 11}">'
                        f"{escape(name.removeprefix(CORE)[: int(part * wide / 6.2)])}</text></g>")
                    above.append((left, depth + 1, own))
                left += part
        level = above
    return (f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {wide} {deepest * high}">'
            f"{FLAMES}{''.join(parts)}</svg>")

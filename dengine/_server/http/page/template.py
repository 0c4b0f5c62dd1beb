"""Puts texts into the page where it is served; page.js does the same where it is looked at.

A place is an element with one of these attributes, each of which names what belongs there:

    data-text="NAME"    the text of the element
    data-mark="NAME"    its attribute data-is, which the style sheet reads
    data-show="NAME"    the element is hidden where that is empty
    data-path="NAME"    its attribute d: the element is a path of SVG
    data-each="NAME"    of a <template> with one element: that is repeated after it, for each row

What belongs there is text, whatever it looks like. It knows no names and no page.
"""
import re
from collections.abc import Iterator
from html import escape
from typing import Any

TEMPLATE = re.compile(r'(<template data-each="(\w+)">(.*?)</template>)', re.DOTALL)
PLACE = re.compile(r'<[a-z][^<>]* data-(?:text|mark|show|path)="[^<>]*>')
NAMED = re.compile(r'data-(text|mark|show|path)="(\w+)"')


def filled(page: str, shown: dict[str, Any]) -> str:
    return "".join(parts(page, shown))


def parts(page: str, shown: dict[str, Any]) -> Iterator[str]:
    at = 0
    for template in TEMPLATE.finditer(page):
        yield places(page[at:template.start()], shown)
        yield template[1]
        yield from (places(template[3], row) for row in shown[template[2]])
        at = template.end()
    yield places(page[at:], shown)


def places(part: str, shown: dict[str, Any]) -> str:
    """A part without lists."""
    def fill(found: re.Match[str]) -> str:
        tag, names = found[0], dict(NAMED.findall(found[0]))
        if "mark" in names:
            tag = f'{tag[:-1]} data-is="{escape(shown[names["mark"]])}">'
        if "path" in names:
            tag = f'{tag[:-1]} d="{escape(shown[names["path"]])}">'
        if "show" in names and not shown[names["show"]]:
            tag = f"{tag[:-1]} hidden>"
        return tag + escape(shown[names["text"]]) if "text" in names else tag

    return PLACE.sub(fill, part)

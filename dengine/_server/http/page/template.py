"""Fills in the page template on the server. page.js does the same in the browser.

A placeholder is an element with one of these attributes, whose value names a field of the view:

    data-text="NAME"    sets the element's text
    data-mark="NAME"    sets its data-is attribute, which the style sheet reads
    data-show="NAME"    hides the element if the field is empty
    data-path="NAME"    sets the d attribute of an SVG path
    data-each="NAME"    on a <template> with one child: repeats the child after it for each row

Values are always escaped as text.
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
    """Fill in a fragment that contains no <template>."""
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

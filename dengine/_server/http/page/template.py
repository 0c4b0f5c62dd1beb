"""Fills in the page template on the server. page.js does the same in the browser.

A placeholder is an element with one of these attributes, whose value names a field of the view:

    data-text="NAME"    sets the element's text
    data-code           with data-text: shows the parts between backticks as code
    data-mark="NAME"    sets its data-is attribute, which the style sheet reads
    data-show="NAME"    hides the element if the field is empty
    data-path="NAME"    sets the d attribute of an SVG path
    data-each="NAME"    on a <template> with one child: repeats the child after it for each row

Values are always escaped as text.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from html import escape

# The value of each placeholder by name: a text, an SVG path, or rows with their own placeholders.
View = Mapping[str, str | Sequence[Mapping[str, str]]]

TEMPLATE = re.compile(r'(<template data-each="(\w+)">(.*?)</template>)', re.DOTALL)
PLACEHOLDER = re.compile(r'<[a-z][^<>]* data-(?:text|mark|show|path)="[^<>]*>')
CODE = re.compile("`([^`]*)`")
NAMED = re.compile(r'data-(text|mark|show|path)="(\w+)"')


def render(page: str, view: View) -> str:
    return "".join(parts(page, view))


def parts(page: str, view: View) -> Iterator[str]:
    at = 0
    for template in TEMPLATE.finditer(page):
        element, name, child = template.groups()
        yield fill_placeholders(page[at : template.start()], view)
        yield element
        for row in view[name]:
            assert not isinstance(row, str), name
            yield fill_placeholders(child, row)
        at = template.end()
    yield fill_placeholders(page[at:], view)


def fill_placeholders(part: str, view: View) -> str:
    """Fill in a fragment that contains no <template>."""

    def text(name: str) -> str:
        value = view[name]
        assert isinstance(value, str), name
        return escape(value)

    def fill(found: re.Match[str]) -> str:
        tag = found[0]
        names = dict(NAMED.findall(tag))
        if "mark" in names:
            tag = f'{tag[:-1]} data-is="{text(names["mark"])}">'
        if "path" in names:
            tag = f'{tag[:-1]} d="{text(names["path"])}">'
        if "show" in names and not view[names["show"]]:
            tag = f"{tag[:-1]} hidden>"
        content = text(names["text"]) if "text" in names else ""
        return tag + (CODE.sub(r"<code>\1</code>", content) if " data-code " in tag else content)

    return PLACEHOLDER.sub(fill, part)

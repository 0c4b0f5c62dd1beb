"""Each page of docs/ has its place in the navigation of the site. `make site` checks the rest."""

import re
from collections import Counter

from tests.support.cluster import ROOT

PARTS = ["Tutorial", "How-to", "Reference", "Explanation"]
MADE = {"index.md", "changelog.md", "policy.md", "examples/index.md"}   # site/pages.py makes them


def test_every_page_is_in_the_navigation_once() -> None:
    text = (ROOT / "site" / "mkdocs.yml").read_text()
    navigation = re.search(r"^nav:\n((?: .*\n)+)", text, re.MULTILINE)
    assert navigation is not None
    assert re.findall(r"^  - ([\w-]+):$", navigation[1], re.MULTILINE) == PARTS
    listed = Counter(re.findall(r"(\S+\.md)$", navigation[1], re.MULTILINE))
    pages = {str(page.relative_to(ROOT / "docs")) for page in (ROOT / "docs").rglob("*.md")}
    assert listed == Counter(pages | MADE), "give each page a line in `nav` of site/mkdocs.yml"

"""Check that the site's navigation lists every page. `make site` checks the rest."""

import re
from collections import Counter

from tests.support.cluster import ROOT

# site/pages.py adds these.
GENERATED = {
    "index.md",
    "changelog.md",
    "contributing.md",
    "policy.md",
    "examples/index.md",
    "examples/clients/index.md",
}


def test_every_page_is_in_the_navigation_once() -> None:
    text = (ROOT / "site" / "mkdocs.yml").read_text()
    navigation = re.search(r"^nav:\n((?: .*\n)+)", text, re.MULTILINE)
    assert navigation is not None
    listed = Counter(re.findall(r"(\S+\.md)$", navigation[1], re.MULTILINE))
    pages = {str(page.relative_to(ROOT / "docs")) for page in (ROOT / "docs").rglob("*.md")}
    assert listed == Counter(pages | GENERATED), "list each page under `nav` in site/mkdocs.yml"

"""The programs in the previous release's manual run unchanged, and print what the page shows."""

import pytest

from tests.released.versions import OLD, PREVIOUS
from tests.support.manual import run_page

pytestmark = pytest.mark.released(PREVIOUS)
SHELL_ONLY = ("http.md", "proxies.md")


def test_examples(tmp_path):
    pages = [
        page
        for page in [OLD / "README.md", *sorted(OLD.glob("docs/*.md"))]
        if page.name in SHELL_ONLY or "```python" in page.read_text()
    ]
    assert len(pages) >= 16
    for page in pages:
        (tmp_path / page.stem).mkdir()
        run_page(page, tmp_path / page.stem, OLD / "config")

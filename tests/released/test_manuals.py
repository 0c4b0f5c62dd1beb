"""The programs in the manuals of earlier releases run unchanged, and print what the page shows."""

from tests.support.manual import run_page

SHELL_ONLY = ("http.md", "proxies.md")


def test_examples(old, tmp_path):
    pages = [
        page
        for page in [old / "README.md", *sorted(old.glob("docs/*.md"))]
        if page.name in SHELL_ONLY or "```python" in page.read_text()
    ]
    assert len(pages) >= 16
    for page in pages:
        (tmp_path / page.stem).mkdir()
        run_page(page, tmp_path / page.stem, old / "config")

"""Run the examples in the README and the manual, and check links and the generated reference."""

import re
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

import dengine
from tests.support.cluster import ROOT, Cluster
from tests.support.manual import DOCS, FENCED, README, TIMEOUT_S, Block, Shell, blocks, run_page

RUNNABLE = [
    README,
    *(
        DOCS / f"{name}.md"
        for name in (
            "frameworks",
            "guarantees",
            "http",
            "locks",
            "machines",
            "moving-data",
            "processes",
            "proxies",
            "pytest",
            "python",
            "quickstart",
            "ranges",
            "transactions",
            "tutorial",
            "watches",
            "values",
        )
    ),
]
UNDO = DOCS / "undo.md"  # its commands need a cluster with a mistake; tests/past/ runs those
DIRECTORY = re.compile(r'(connect(?:_async)?)\("\./\w+"')
PAGES = sorted(
    [
        *ROOT.glob("*.md"),
        *ROOT.glob("*/README.md"),
        *ROOT.glob("examples/*/README.md"),
        *DOCS.rglob("*.md"),
    ]
)


def opens_directory(block: Block) -> bool:
    return block.language == "python" and DIRECTORY.search(block.code) is not None


def name_of(page: Path) -> str:
    return str(page.relative_to(ROOT))


@pytest.mark.parametrize("page", RUNNABLE, ids=name_of)
@pytest.mark.long
def test_examples(page: Path, tmp_path: Path) -> None:
    run_page(page, tmp_path)


@pytest.mark.parametrize(
    "page", [page for page in RUNNABLE if any(map(opens_directory, blocks(page)))], ids=name_of
)
@pytest.mark.long
def test_examples_for_a_directory_run_on_three_nodes(page: Path, tmp_path: Path) -> None:
    with Cluster(tmp_path, 3) as cluster, closing(Shell(tmp_path, ROOT / "config")) as shell:
        cluster.wait_leader()
        url = ",".join(f"http://127.0.0.1:{node.http}" for node in cluster.nodes.values())
        for block in filter(opens_directory, blocks(page)):
            code = DIRECTORY.sub(rf'\1("{url}"', block.code)
            name = file[1] if (file := re.match(r"# (\w+\.py)\n", code)) else "example.py"
            (tmp_path / name).write_text(code)
            assert block.output in (None, shell.run(sys.executable, name)), code


def test_example_of_the_past(tmp_path: Path) -> None:
    [block] = [each for each in blocks(UNDO) if each.language == "python"]
    with closing(Shell(tmp_path, ROOT / "config")) as shell:
        assert shell.execute(block) == block.output


def test_every_python_example_is_run() -> None:
    manual = [README, *DOCS.glob("*.md")]
    assert {page for page in manual if "```python" in page.read_text()} <= {*RUNNABLE, UNDO}


@pytest.mark.long
def test_the_reference_is_current(tmp_path: Path) -> None:
    subprocess.run(
        [sys.executable, ROOT / "site" / "reference.py", tmp_path],
        check=True,
        timeout=2 * TIMEOUT_S,
    )
    generated = {page.name: page.read_text() for page in tmp_path.iterdir()}
    committed = {page.name: page.read_text() for page in (DOCS / "reference").iterdir()}
    for handwritten in ("edge-cases.md", "etcd.md"):
        del committed[handwritten]
    assert generated == committed, "run `make docs`"


def test_the_reference_has_every_client_method() -> None:
    """site/reference.py must not hide a public method."""
    text = (DOCS / "reference" / "python.md").read_text()
    for cls, client in (("Database", dengine.Client), ("AsyncDatabase", dengine.AsyncClient)):
        methods = {name for name in dir(client) if not name.startswith("_")}
        assert methods <= set(re.findall(rf"^### {cls}\.(\w+)$", text, re.MULTILINE)), cls


@pytest.mark.parametrize("page", PAGES, ids=name_of)
def test_links_and_anchors_exist(page: Path) -> None:
    for link in re.findall(r"\]\((?!\w+://)([^)\s]+)\)", FENCED.sub("", page.read_text())):
        path, _, anchor = link.partition("#")
        target = page.parent / path if path else page
        assert target.exists(), link
        if anchor:
            headings = re.findall(r"^#+ (.+)$", FENCED.sub("", target.read_text()), re.MULTILINE)
            slugs = [re.sub(r"[^\w\- ]", "", each.lower()).replace(" ", "-") for each in headings]
            assert anchor in slugs, link


@pytest.mark.parametrize("name", ["architecture", "extending", "decisions", "formats"])
@pytest.mark.long
def test_names_in_the_internals_exist_in_the_code(name: str) -> None:
    """Catch files and functions that were renamed without updating the page."""
    text = (DOCS / "internals" / f"{name}.md").read_text()
    sources = [p for p in (ROOT / "dengine").rglob("*") if p.suffix in (".py", ".pyx", ".pxd")]
    # The recipes also name tables in the tests and tools.
    sources += [ROOT / path for path in re.findall(r"`((?:tests|tools)/[\w/]+\.py)`", text)]
    words = set(re.findall(r"\w+", " ".join(p.read_text() for p in sources)))
    words |= {p.name for p in sources} | {p.stem for p in sources}
    mentioned = set(re.findall(r"`([A-Za-z_.]+)(?:\([^`]*\))?`", text))
    assert not {each for each in mentioned - words if each.rpartition(".")[2] not in words}
    for package, module in re.findall(r"`(\w+)/(\w+)(?:\.p\w+)?`", text):
        directory = ROOT / "dengine" / "_core" / package
        assert not directory.is_dir() or list(directory.glob(f"{module}.p*")), (package, module)

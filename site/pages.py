"""MkDocs hooks: add pages from outside docs/, and rewrite links for the site.

The Markdown files link to each other and to source files by their paths in the repository, so that
they are also readable without the site.
"""

import posixpath
import re
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.exceptions import PluginError
from mkdocs.structure.files import File, Files, InclusionLevel
from mkdocs.structure.pages import Page

ROOT = Path(__file__).parent.parent
ASSETS = ("iframe-worker.js", "wide.css", "favicon.svg")
# The pages outside docs/, and their names on the site.
PAGES = {
    "README.md": "index.md",
    "CHANGELOG.md": "changelog.md",
    "CONTRIBUTING.md": "contributing.md",
    "SECURITY.md": "policy.md",
    "examples/README.md": "examples/index.md",
    "examples/clients/README.md": "examples/clients/index.md",
}
FENCED = re.compile(r"(^```.*?^```$)", re.MULTILINE | re.DOTALL)
LINK = re.compile(r"\]\((?![a-z]+:)([^)#\s]+)(#[^)\s]*)?\)")
CODE_IN_TABLE = re.compile(r"`[^`\n]*`")
LANGUAGES = {
    ".py": "python",
    ".toml": "toml",
    ".yaml": "yaml",
    ".yml": "yaml",
    ".conf": "nginx",
    ".json": "json",
    ".sh": "sh",
    ".go": "go",
    ".mts": "typescript",
}
EXTERNAL = re.compile(
    r"""<(?:link|script|img|iframe|source)\b[^>]*?\b(?:href|src)=["']?
                         (?:https?:)?//[^\s"'>]+ | (?:url\(|@import\s*)["']?(?:https?:)?//[^\s"')]+
                      """,
    re.VERBOSE,
)


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Add the top-level pages, and a page for each source file that is linked to."""
    for source, name in PAGES.items():
        files.append(File.generated(config, name, content=(ROOT / source).read_text()))
    linked = {
        target
        for page in files.documentation_pages()
        for target in links(source_of(page), page.content_string)
    }
    for path in sorted(linked - PAGES.keys()):
        if (ROOT / path).exists() and not path.startswith("docs/"):  # MkDocs handles docs/
            files.append(
                File.generated(
                    config, page_of(path), content=render(path), inclusion=InclusionLevel.NOT_IN_NAV
                )
            )
    for name in ASSETS:
        files.append(
            File.generated(
                config, f"assets/{name}", abs_src_path=str(Path(__file__).with_name(name))
            )
        )
    return files


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    """Adapt GitHub-flavored Markdown to Python-Markdown, and rewrite links."""
    source = source_of(page.file)
    parts = FENCED.split(markdown)
    for i in range(0, len(parts), 2):  # skip fenced code blocks
        text = re.sub(r"^ {3}(?=[-*] )", " " * 4, parts[i], flags=re.MULTILINE)
        text = re.sub(
            r"^\|.*",
            lambda row: CODE_IN_TABLE.sub(lambda code: code[0].replace(r"\|", "|"), row[0]),
            text,
            flags=re.MULTILINE,
        )
        text = re.sub(r"^(<!-- .* -->)\n(?=\|)", r"\1\n\n", text, flags=re.MULTILINE)
        parts[i] = LINK.sub(lambda link: f"]({rebase(link[1], source, page)}{link[2] or ''})", text)
    return "".join(parts)


def on_post_build(config: MkDocsConfig) -> None:
    """Fail if any page loads an external resource, since the site must work offline."""
    for file in Path(config.site_dir).rglob("*"):
        if file.suffix in (".html", ".css"):
            for found in EXTERNAL.findall(file.read_text()):
                raise PluginError(f"{file}: loads an external resource: {found}")


def source_of(file: File) -> str:
    """Return the repository path that a page was generated from."""
    for source, name in PAGES.items():
        if name == file.src_uri:
            return source
    if (ROOT / "docs" / file.src_uri).exists():
        return f"docs/{file.src_uri}"
    return file.src_uri.removesuffix(".md")


def page_of(path: str) -> str:
    """Return the site page for a file in the repository."""
    if path in PAGES or path.startswith("docs/"):
        return PAGES.get(path, path.removeprefix("docs/"))
    return f"{path}.md"


def links(source: str, text: str) -> set[str]:
    """Return the repository paths that a page links to."""
    prose = "".join(FENCED.split(text)[::2])
    return {resolve(source, match[1]) for match in LINK.finditer(prose)}


def resolve(source: str, target: str) -> str:
    return posixpath.normpath(posixpath.join(posixpath.dirname(source), target))


def rebase(target: str, source: str, page: Page) -> str:
    """Translate a link within the repository into a link within the site."""
    path = resolve(source, target)
    if not (ROOT / path).exists():
        return target
    return posixpath.relpath(page_of(path), posixpath.dirname(page.file.src_uri) or ".")


def render(path: str) -> str:
    """Render a source file as Markdown."""
    file = ROOT / path
    text = file.read_text()
    return f"# {path}\n\n````{LANGUAGES.get(file.suffix, 'text')}\n{text.rstrip()}\n````\n"

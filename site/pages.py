"""What MkDocs calls while it builds the site, as mkdocs.yml says.

Decides which files of the checkout become pages, and where links between them lead. README.md and
docs/*.md are written to be read where they lie; so they link to each other, and to sources, by
their paths in the checkout. Knows nothing of what the pages say, nor of their order.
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
# The other pages are those of docs/.
PAGES = {"README.md": "index.md", "CHANGELOG.md": "changelog.md", "SECURITY.md": "policy.md"}
FENCED = re.compile(r"(^```.*?^```$)", re.MULTILINE | re.DOTALL)
LINK = re.compile(r"\]\((?![a-z]+:)([^)#\s]+)(#[^)\s]*)?\)")
CODE_IN_TABLE = re.compile(r"`[^`\n]*`")
LANGUAGES = {".py": "python", ".toml": "toml", ".yaml": "yaml", ".yml": "yaml", ".conf": "nginx",
             ".json": "json", ".sh": "sh"}
OUTSIDE = re.compile(r"""<(?:link|script|img|iframe|source)\b[^>]*?\b(?:href|src)=["']?
                         (?:https?:)?//[^\s"'>]+ | (?:url\(|@import\s*)["']?(?:https?:)?//[^\s"')]+
                     """, re.VERBOSE)


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Adds the pages outside of docs/, and a page for each source that a page links to."""
    for source, name in PAGES.items():
        files.append(File.generated(config, name, content=(ROOT / source).read_text()))
    linked = {target for page in files.documentation_pages()
              for target in links(source_of(page), page.content_string)}
    for folder in [path for path in linked if (ROOT / path).is_dir()]:
        linked |= {str(file.relative_to(ROOT)) for file in inside(ROOT / folder)}
    for path in sorted(linked - PAGES.keys()):
        if (ROOT / path).exists() and not path.startswith("docs/"):     # else MkDocs knows it
            files.append(File.generated(config, page_of(path), content=shown(path),
                                        inclusion=InclusionLevel.NOT_IN_NAV))
    for name in ASSETS:
        files.append(File.generated(config, f"assets/{name}",
                                    abs_src_path=str(Path(__file__).with_name(name))))
    return files


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    """What GitHub's reader and Python-Markdown understand differently, and the links."""
    source = source_of(page.file)
    parts = FENCED.split(markdown)
    for i in range(0, len(parts), 2):       # between the fenced blocks
        text = re.sub(r"^ {3}(?=[-*] )", " " * 4, parts[i], flags=re.MULTILINE)
        text = re.sub(r"^\|.*", lambda row: CODE_IN_TABLE.sub(
            lambda code: code[0].replace(r"\|", "|"), row[0]), text, flags=re.MULTILINE)
        text = re.sub(r"^(<!-- .* -->)\n(?=\|)", r"\1\n\n", text, flags=re.MULTILINE)
        parts[i] = LINK.sub(lambda link: f"]({moved(link[1], source, page)}{link[2] or ''})", text)
    return "".join(parts)


def on_post_build(config: MkDocsConfig) -> None:
    """The site is to be readable without a network."""
    for file in Path(config.site_dir).rglob("*"):
        if file.suffix in (".html", ".css"):
            for found in OUTSIDE.findall(file.read_text()):
                raise PluginError(f"{file}: fetches something from outside: {found}")


def source_of(file: File) -> str:
    """The path in the checkout of what a page shows."""
    for source, name in PAGES.items():
        if name == file.src_uri:
            return source
    if (ROOT / "docs" / file.src_uri).exists():
        return f"docs/{file.src_uri}"
    return file.src_uri.removesuffix("/index.md").removesuffix(".md")


def page_of(path: str) -> str:
    """The page that shows a file, a folder or a page of the checkout."""
    if path in PAGES or path.startswith("docs/"):
        return PAGES.get(path, path.removeprefix("docs/"))
    return f"{path}/index.md" if (ROOT / path).is_dir() else f"{path}.md"


def links(source: str, text: str) -> set[str]:
    """The paths in the checkout that a page links to."""
    prose = "".join(FENCED.split(text)[::2])
    return {resolved(source, match[1]) for match in LINK.finditer(prose)}


def resolved(source: str, target: str) -> str:
    return posixpath.normpath(posixpath.join(posixpath.dirname(source), target))


def moved(target: str, source: str, page: Page) -> str:
    """The link from this page to the page of what it meant in the checkout."""
    path = resolved(source, target)
    if not (ROOT / path).exists():
        return target
    return posixpath.relpath(page_of(path), posixpath.dirname(page.file.src_uri) or ".")


def shown(path: str) -> str:
    """A source as a page; of a folder, its files with what they say of themselves."""
    file = ROOT / path
    if file.is_dir():
        rows = [f"| [{each.name}]({path}/{each.name}) | {purpose(each)} |" for each in inside(file)]
        return "\n".join([f"# {path.capitalize()}", "", "| file | is |", "|---|---|", *rows])
    text = file.read_text()
    return f"# {path}\n\n````{LANGUAGES.get(file.suffix, 'text')}\n{text.rstrip()}\n````\n"


def inside(folder: Path) -> list[Path]:
    return sorted(file for file in folder.iterdir() if file.is_file())


def purpose(file: Path) -> str:
    """The first paragraph of a docstring, or the first line of a comment."""
    text = file.read_text()
    if text.startswith('"""'):
        return " ".join(text[3:].split("\n\n")[0].removesuffix('"""').split())
    comment = re.match(r"# (.*)", text)
    return comment[1] if comment else ""

"""Reads and parses TOML. Imported on demand, since a store opened by its directory needs none.

Multi-line inline tables are accepted. Syntax errors are reported with their likely cause.
"""

import codecs
import re
import tomllib
from pathlib import Path

from dengine.errors import ConfigError

# Strings and comments are matched as whole tokens, so that braces inside them are ignored.
TOKENS = re.compile(
    r'"""(?:[^\\]|\\.)*?"""|'
    r"'''.*?'''|"
    r'"(?:[^"\\\n]|\\.)*"|'
    r"'[^'\n]*'|"
    r"#[^\n]*|,(?=(?:\s|#[^\n]*\n)*\})|[{}\n]",
    re.DOTALL,
)
CURLY = "\u201c\u201d\u201e\u2018\u2019\u00ab\u00bb"  # typographic quotes from word processors


def read_file(path: str) -> tuple[str, str]:
    """Return the text and the full name of a file whose .toml suffix is optional."""
    file = Path(path)
    try:
        if not file.is_file():
            if file.is_dir():
                raise ConfigError(f"{file}: is a directory; specify a .toml file" + _example(file))
            file = file.parent / (file.name.removesuffix(".toml") + ".toml")
        data = file.read_bytes()
    except OSError as e:
        raise ConfigError(f"{file}: {e.strerror}; specify a .toml file") from None
    return decode_file(data, str(file)), str(file)


def _example(directory: Path) -> str:
    names = sorted(file.name for file in directory.glob("*.toml"))
    return f", such as {directory / names[0]}" if names else ""


def decode_file(data: bytes, name: str) -> str:
    """Decode the contents of the file `name` as UTF-8, dropping any byte order mark."""
    start = data[:64]
    is_half_zeros = bool(start) and 2 * start.count(0) == len(start)  # ASCII text in UTF-16
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) or is_half_zeros:
        raise ConfigError(f'{name}: saved as UTF-16 ("Unicode" in Notepad); save it as UTF-8')
    if b"\0" in data[:4096]:
        raise ConfigError(
            f"{name}: not a text file; expected a TOML configuration file or a data directory"
        )
    try:
        return data.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise ConfigError(
            f"{name}: invalid UTF-8 at byte {error.start}, line {line}; save it as UTF-8"
        ) from None


def parse_toml(text: str, name: str) -> dict[str, object]:
    """Parse the text of the file `name`. Raise ConfigError if it is not valid TOML."""
    text = text.removeprefix("\ufeff").replace("\r\n", "\n").replace("\r", "\n")
    try:
        return tomllib.loads(text)
    except (ValueError, RecursionError):  # a syntax error, or a limit of the parser
        pass
    try:
        return tomllib.loads(_join_inline_tables(text))
    except (ValueError, RecursionError) as error:
        raise ConfigError(f"{name}: invalid TOML: {error}; {_hint(text, str(error))}") from None


def toml_value(text: str) -> object:
    return tomllib.loads(_join_inline_tables(f"value = {text}"))["value"]


def _join_inline_tables(text: str) -> str:
    """Put each inline table on one line and drop its trailing comma, as TOML 1.0 requires.

    A TOML 1.1 parser cannot replace this, because it rejects a line break around `=` in an inline
    table, which released versions accept.
    """
    depth = lines = 0

    def token(match: re.Match[str]) -> str:
        nonlocal depth, lines
        found = match[0]
        if found == "{":
            depth += 1
        elif found == "}" and depth > 0:
            depth -= 1
        if found == "}" and depth == 0:  # preserve the numbers of the following lines
            found += "\n" * lines
            lines = 0
        elif depth and found == "\n":
            found = " "
            lines += 1
        elif depth and found[0] in "#,":
            found = ""
        return found

    return TOKENS.sub(token, text)


def _hint(text: str, error: str) -> str:
    """Suggest a fix for the line that the parser's error refers to."""
    number = re.search(r"at line (\d+)", error)
    line = text.split("\n")[int(number[1]) - 1] if number else ""
    _, equals, value = line.partition("=")
    if any(c in line for c in CURLY):
        return f'line {number and number[1]} has curly quotation marks; use straight ones: "'
    if "\u00a0" in line:
        return f"line {number and number[1]} has a no-break space (U+00A0); use a regular space"
    if line.startswith("```"):
        return "remove the Markdown fence lines (```)"
    if not equals and re.match(r"\s*[\w.-]+\s*:", line):
        return "separate keys and values with an equals sign: key = value"
    if re.match(r"\s*(?!true|false)[A-Za-z./~]", value):
        return 'strings must be quoted: key = "text"'
    if "\\" in value:
        return "put strings that contain \\ in single quotes: 'C:\\data'"
    return "correct the syntax at that position"

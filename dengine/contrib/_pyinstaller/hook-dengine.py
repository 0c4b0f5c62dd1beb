"""Lists the imports of the compiled modules, which PyInstaller cannot analyze."""

from importlib.metadata import files
from pathlib import Path

PACKAGE = Path(__file__).parents[2]

hiddenimports = [
    *(
        ".".join([*path.parent.relative_to(PACKAGE.parent).parts, path.name.partition(".")[0]])
        for pattern in (
            "_core/compiled.*.so",
            "_core/*/http2.*.so",
            "_model/[!_]*.py",
            "_system/[!_]*.py",
            "_values/[!_]*.py",
        )
        for path in PACKAGE.glob(pattern)
    ),
    # tomli is compiled too. Its code is in a module whose name differs from build to build.
    *(file.name.partition(".")[0] for file in files("tomli") or () if "__mypyc" in file.name),
    "asyncio",
    "binascii",
    "codecs",
    "collections.abc",
    "contextlib",
    "contextvars",
    "datetime",
    "http",
    "httptools",
    "ipaddress",
    "logging",
    "lz4.block",
    "msgspec.json",
    "os",
    "re",
    "reprlib",
    "socket",
    "struct",
    "tempfile",
    "threading",
    "types",
    "typing",
    "wsgiref.handlers",
]

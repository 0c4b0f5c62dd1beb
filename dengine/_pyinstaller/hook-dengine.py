"""Lists the imports of the compiled modules, which PyInstaller cannot analyze."""

from pathlib import Path

PACKAGE = Path(__file__).parents[1]

hiddenimports = [
    *(
        ".".join([*path.parent.relative_to(PACKAGE.parent).parts, path.name.partition(".")[0]])
        for pattern in ("_core/*/*.so", "_model/[!_]*.py", "_system/[!_]*.py", "_values/[!_]*.py")
        for path in PACKAGE.glob(pattern)
    ),
    "asyncio",
    "binascii",
    "codecs",
    "collections.abc",
    "contextlib",
    "contextvars",
    "datetime",
    "email.utils",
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
]

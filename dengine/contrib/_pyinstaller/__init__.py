"""The hook with which PyInstaller packages dengine. It is found through an entry point."""

import os


def hook_directories() -> list[str]:
    return [os.path.dirname(__file__)]

"""Starts the system's Chromium under Playwright, which needs no browser of its own."""

import os
import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager

import pytest
from playwright.sync_api import Browser, Page, expect, sync_playwright

WAIT_S = 20.0
PROGRAM = shutil.which("chromium")
LOOPBACK_ONLY = [
    "--disable-background-networking",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
]

needs_chromium = pytest.mark.skipif(
    not PROGRAM and os.environ.get("DENGINE_CI") != "1", reason="chromium is not installed"
)


@contextmanager
def chromium(wait_s: float = WAIT_S) -> Iterator[Browser]:
    """Yield a headless browser. Meanwhile this thread cannot run another event loop."""
    assert PROGRAM, "chromium is not installed"
    expect.set_options(timeout=1000 * wait_s)
    with pytest.MonkeyPatch.context() as patch:
        patch.delenv("LD_PRELOAD", raising=False)  # Chromium hangs with the sanitizers' runtime
        playwright = sync_playwright().start()
    try:
        browser = playwright.chromium.launch(
            executable_path=PROGRAM,
            args=["--disable-gpu", *LOOPBACK_ONLY],
            chromium_sandbox=os.geteuid() != 0,  # the sandbox refuses to run as root
        )
        with closing(browser):
            yield browser
    finally:
        playwright.stop()


def errors_of(page: Page) -> list[str]:
    """Return the page's console messages and uncaught exceptions."""
    messages = [each.text for each in page.console_messages() if each.type != "verbose"]
    return [*messages, *map(str, page.page_errors())]

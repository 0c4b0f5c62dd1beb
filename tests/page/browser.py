"""Starts the system's Chromium under Playwright, which needs no browser of its own."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import TYPE_CHECKING

import pytest

from tests.support.requirements import needs_program, program

if TYPE_CHECKING:  # `make test` does not install Playwright
    from playwright.sync_api import Browser, Page

WAIT_S = 20.0
LOOPBACK_ONLY = [
    "--disable-background-networking",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
]

needs_chromium = needs_program("chromium")


@contextmanager
def chromium(wait_s: float = WAIT_S) -> Iterator[Browser]:
    """Yield a headless browser. Meanwhile this thread cannot run another event loop."""
    from playwright.sync_api import expect, sync_playwright

    expect.set_options(timeout=1000 * wait_s)
    with pytest.MonkeyPatch.context() as patch:
        patch.delenv("LD_PRELOAD", raising=False)  # Chromium hangs with the sanitizers' runtime
        playwright = sync_playwright().start()
    try:
        # Chromium's sandbox stays off, since root and hosted CI runners cannot use it. The browser
        # reaches only our own pages.
        browser = playwright.chromium.launch(
            executable_path=program("chromium"), args=["--disable-gpu", *LOOPBACK_ONLY]
        )
        with closing(browser):
            yield browser
    finally:
        playwright.stop()


def errors_of(page: Page) -> list[str]:
    """Return the page's console messages and uncaught exceptions."""
    messages = [each.text for each in page.console_messages() if each.type != "verbose"]
    return [*messages, *map(str, page.page_errors())]

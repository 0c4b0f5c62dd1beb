"""examples/webapp.py in Chromium, on a directory and on three nodes.

Screenshots are saved in the directory that $SCREENSHOTS names, if it is set.
"""

import os
import re
import signal
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.frameworks.upstream import SETUPS, url_of
from tests.page.browser import chromium, errors_of, needs_chromium
from tests.support.cluster import ROOT, eventually, free_ports, request

pytestmark = pytest.mark.long

WAIT_S = 60


@contextmanager
def running(url, port, directory):
    environment = {
        name: value for name, value in os.environ.items() if not name.startswith("DENGINE")
    }
    environment |= {"DENGINE_URL": url, "PORT": str(port), "PYTHONPATH": str(ROOT)}
    with subprocess.Popen(
        [sys.executable, ROOT / "examples" / "webapp.py"], cwd=directory, env=environment
    ) as process:
        try:
            yield
            process.send_signal(signal.SIGINT)
            assert process.wait(WAIT_S) == 0
        finally:
            process.kill()


@needs_chromium
@pytest.mark.parametrize("setup", SETUPS)
def test_two_copies_share_their_state(setup, tmp_path):
    ports = free_ports(2)
    with url_of(setup, tmp_path) as url, ExitStack() as stack:
        for port in ports:
            stack.enter_context(running(url, port, tmp_path))
        eventually(
            "both serve",
            lambda: all(request(port, "GET", "/").status == 200 for port in ports),
            WAIT_S,
        )
        browser = stack.enter_context(chromium(WAIT_S))
        session = browser.new_context(viewport={"width": 760, "height": 600})
        tabs = [session.new_page() for _ in ports]
        for tab, port in zip(tabs, ports, strict=True):
            tab.goto(f"http://127.0.0.1:{port}/")
        assert [tab.text_content("#visits") for tab in tabs] == ["1", "2"]
        expect(tabs[1].locator("#report")).to_have_text("No job has run yet.")
        tabs[0].click("#flag")
        expect(tabs[1].locator("html")).to_have_class("dark")
        assert not errors_of(tabs[0]) + errors_of(tabs[1])
        statuses = ["Queued."] * 3 + ["Rate limit reached: 3 jobs a minute."]
        for tab, status in zip(tabs * 2, statuses, strict=True):
            tab.locator("#job").evaluate("(button) => button.onclick()")  # awaits the response
            assert tab.text_content("#status") == status
        expect(tabs[1].locator("#report")).to_have_text(re.compile("^5133 primes below 50000"))
        if directory := os.environ.get("SCREENSHOTS"):
            tabs[1].screenshot(path=Path(directory, f"webapp-{setup}.png"), full_page=True)

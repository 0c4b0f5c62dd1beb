"""examples/webapp.py in Chromium, on a directory and on three nodes.

Screenshots are saved in the directory that $SCREENSHOTS names, if it is set.
"""

import os
import signal
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.frameworks.upstream import SETUPS, url_of
from tests.page.browser import PROGRAM, Browser
from tests.support.cluster import ROOT, eventually, free_ports, request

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


def text(name):
    return f"document.getElementById('{name}').textContent"


@pytest.mark.long
@pytest.mark.skipif(not PROGRAM and not os.environ.get("DENGINE_CI"), reason="needs Chromium")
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
        browser = stack.enter_context(Browser())
        tabs = [browser.open(f"http://127.0.0.1:{port}/", width=760, height=600) for port in ports]
        assert [tab.run(text("visits")) for tab in tabs] == ["1", "2"]
        tabs[1].until(f"{text('report')} == 'No job has run yet.'", WAIT_S)
        tabs[0].run("document.getElementById('flag').onclick().then(() => 0)")
        tabs[1].until("document.documentElement.className == 'dark'", WAIT_S)
        assert not tabs[0].errors() + tabs[1].errors()
        click = f"document.getElementById('job').onclick().then(() => {text('status')})"
        assert [tab.run(click) for tab in tabs * 2] == ["Queued."] * 3 + [
            "Rate limit reached: 3 jobs a minute."
        ]
        tabs[1].until(f"{text('report')}.startsWith('5133 primes below 50000')", WAIT_S)
        if directory := os.environ.get("SCREENSHOTS"):
            tabs[1].picture(Path(directory, f"webapp-{setup}.png"))

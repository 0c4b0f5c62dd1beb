"""Takes screenshots of the status page and audits it: `python -m tests.page.look FOLDER`.

Three nodes run under load, then two are killed, and then the third. In each state this saves light
and dark screenshots from Chromium and runs the accessibility checker axe-core, installed from npm.
It fails on axe violations, console messages or horizontal overflow.

Copy healthy-light.png to docs/page/ to update the manual.
"""

import json
import shutil
import subprocess
import sys
import tempfile
from argparse import ArgumentParser
from functools import partial
from pathlib import Path
from typing import Any

from playwright.sync_api import Browser, Page, expect

import dengine
from tests.page.browser import WAIT_S, chromium, errors_of
from tests.support.cluster import Cluster, eventually
from tests.support.load import Load

AXE = "axe-core@4"
CHECK = """
axe.run({runOnly: ["wcag2a", "wcag2aa", "wcag21a", "wcag21aa", "wcag22aa", "best-practice"]})
  .then((found) => ({
    passed: found.passes.length,
    faults: found.violations.map((rule) => `${rule.id}: ${rule.nodes.map((node) => node.html)}`),
    undecided: found.incomplete.map((rule) => rule.id),
  }))"""
DESK = {"viewport": {"width": 1120, "height": 800}}
PHONE = {"viewport": {"width": 390, "height": 844}, "is_mobile": True}
SECONDS = 280  # of writes before the first screenshot, to fill the charts
PLOTTED = "document.querySelector('.plot path').getBBox().width"  # seconds
PAUSE_S = 0.003  # between writes
SMALLER = shutil.which("pngquant")  # optional; shrinks the files to a third
GONE = "net::ERR_"  # Chromium's error for an unreachable node


def main() -> int:
    parser = ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--seconds", type=int, default=SECONDS)
    options = parser.parse_args()
    options.folder.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as scratch:
        audit = Audit(options.folder, axe_in(Path(scratch)))
        with Cluster(Path(scratch, "nodes")) as cluster, chromium() as browser:
            audit.all(cluster, browser, options.seconds)
    failed = {
        name: look
        for name, look in audit.found.items()
        if look["faults"] or look["console"] or look["too wide"]
    }
    print(json.dumps(failed, indent=1) if failed else f"{len(audit.found)} views passed")
    return 1 if failed else 0


class Audit:
    """Saves screenshots in `folder` and collects findings in `found`."""

    def __init__(self, folder: Path, axe: str) -> None:
        self.folder = folder
        self.axe = axe
        self.found: dict[str, Any] = {}

    def all(self, cluster: Cluster, browser: Browser, seconds: int) -> None:
        leader = cluster.wait_leader()
        one, another = (node for node in cluster.nodes if node != leader)
        healthy = open_themes(browser, cluster.nodes[leader].health, DESK)
        phone = open_themes(browser, cluster.nodes[one].health, PHONE)
        alone = open_themes(browser, cluster.nodes[one].health, DESK)
        with (
            dengine.Client(f"http://127.0.0.1:{cluster.nodes[leader].http}") as client,
            Load(lambda n: client.put(f"order/{n % 5000}", "x" * 200), pause_s=PAUSE_S),
        ):
            for tab in (*healthy, *phone):
                filled = partial(tab.evaluate, f"{PLOTTED} >= {seconds}")
                eventually("the charts fill", filled, seconds + WAIT_S)
            self.at("healthy", healthy)
            self.at("phone", phone)
        cluster.kill(leader)
        cluster.kill(another)
        for tab in alone:
            expect(tab.locator("h1")).to_contain_text("takes no writes")
            expect(tab.locator(".troubles li")).to_have_count(3)
        self.at("no-leader", alone)
        cluster.kill(one)
        for tab in alone:
            expect(tab.locator("#link")).to_have_text("Connection lost")
        self.at("lost", alone)

    def at(self, state: str, tabs: tuple[Page, Page]) -> None:
        for theme, tab in zip(("light", "dark"), tabs, strict=True):
            name = f"{state}-{theme}"
            picture = self.folder / f"{name}.png"
            tab.screenshot(path=picture, full_page=True)
            if SMALLER:
                subprocess.run([SMALLER, "--force", "--output", picture, picture], check=True)
            console = [line for line in errors_of(tab) if GONE not in line]
            tab.evaluate(self.axe)
            look = self.found[name] = {
                **tab.evaluate(CHECK),
                "console": console,
                "too wide": tab.evaluate("document.documentElement.scrollWidth > innerWidth"),
            }
            print(
                f"{name}: {look['passed']} axe rules passed",
                *look["faults"],
                *console,
                sep="\n  ",
                flush=True,
            )


def open_themes(browser: Browser, port: int, window: dict[str, Any]) -> tuple[Page, Page]:
    """Open the page in the light and the dark theme."""
    light, dark = (browser.new_page(color_scheme=theme, **window) for theme in ("light", "dark"))
    for tab in light, dark:
        tab.goto(f"http://127.0.0.1:{port}/")
    return light, dark


def axe_in(folder: Path) -> str:
    subprocess.run(["npm", "install", "--silent", "--no-save", "--prefix", folder, AXE], check=True)
    return (folder / "node_modules/axe-core/axe.min.js").read_text()


if __name__ == "__main__":
    sys.exit(main())

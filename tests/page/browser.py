"""Chromium without a window, over its debugging pipe: pages as a person gets them.

    with Browser() as browser:
        tab = browser.open("http://127.0.0.1:10001/", width=390, dark=True)
        assert tab.run("document.title") == "Node 1 is the leader"
        assert not tab.errors()

Decides how the browser is started, asked and ended. Every wait has a deadline.
"""
import base64
import fcntl
import json
import os
import select
import shutil
import signal
import tempfile
import time
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from tests.support.cluster import eventually

WAIT_S = 20.0
PROGRAM = shutil.which("chromium") or ""
# Without the middle ones it looks up hosts of its makers at each start.
FLAGS = ["--headless", "--disable-gpu", "--no-first-run", "--disable-background-networking",
         "--disable-component-update", "--disable-sync", "--disable-quic", "--hide-scrollbars",
         "--remote-debugging-pipe"]
ABOVE = 10                      # file descriptors: those that it is given are 3 and 4


class Browser:
    def __enter__(self) -> Self:
        self.profile = tempfile.TemporaryDirectory(prefix="dengine-browser-",
                                                   ignore_cleanup_errors=True)
        (its_in, ours_out), (ours_in, its_out) = pipe(), pipe()
        self.input, self.output = ours_in, ours_out
        flags = [*FLAGS, f"--user-data-dir={self.profile.name}"]
        if os.geteuid() == 0:
            flags.append("--no-sandbox")        # it starts for root in no other way
        null = os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)
        self.process = os.posix_spawn(
            PROGRAM, [PROGRAM, *flags], os.environ, setpgroup=0, file_actions=[
                *((os.POSIX_SPAWN_DUP2, null, stream) for stream in (0, 1, 2)),
                (os.POSIX_SPAWN_DUP2, its_in, 3), (os.POSIX_SPAWN_DUP2, its_out, 4)])
        for end in (null, its_in, its_out):
            os.close(end)
        self.said = b""
        self.asked = 0
        self.events: list[dict[str, Any]] = []
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None,
                 trace: TracebackType | None) -> None:
        os.killpg(self.process, signal.SIGKILL)
        os.waitpid(self.process, 0)
        os.close(self.input)
        os.close(self.output)
        self.profile.cleanup()

    def ask(self, method: str, session: str = "", **parameters: object) -> dict[str, Any]:
        """One command of the DevTools protocol; what it gives."""
        self.asked += 1
        message = {"id": self.asked, "method": method, "params": parameters}
        if session:
            message["sessionId"] = session
        os.write(self.output, json.dumps(message).encode() + b"\0")
        deadline = time.monotonic() + WAIT_S
        while (answer := self.hear(deadline)).get("id") != self.asked:
            self.events.append(answer)
        assert "error" not in answer, f"{method}: {answer['error']}"
        result: dict[str, Any] = answer["result"]
        return result

    def hear(self, deadline: float) -> dict[str, Any]:
        while b"\0" not in self.said:
            ready, _, _ = select.select([self.input], [], [], max(0, deadline - time.monotonic()))
            assert ready, "the browser does not answer"
            said = os.read(self.input, 1 << 20)
            assert said, "the browser has ended"
            self.said += said
        message, _, self.said = self.said.partition(b"\0")
        heard: dict[str, Any] = json.loads(message)
        return heard

    def open(self, url: str, *, width: int = 1280, height: int = 800, dark: bool = False,
             still: bool = False, script: bool = True) -> "Tab":
        """A page that is loaded. `still`: its reader wants no motion; `script`: it may run any."""
        target = self.ask("Target.createTarget", url="about:blank")["targetId"]
        session = self.ask("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
        tab = Tab(self, session)
        for domain in ("Page", "Runtime", "Log", "Network"):
            tab.ask(f"{domain}.enable")
        tab.ask("Emulation.setFocusEmulationEnabled", enabled=True)    # nobody looks at one behind
        tab.ask("Emulation.setDeviceMetricsOverride", width=width, height=height,
                deviceScaleFactor=1, mobile=width < 600)
        tab.ask("Emulation.setEmulatedMedia", features=[
            {"name": "prefers-color-scheme", "value": "dark" if dark else "light"},
            {"name": "prefers-reduced-motion", "value": "reduce" if still else "no-preference"}])
        tab.ask("Emulation.setScriptExecutionDisabled", value=not script)
        tab.ask("Page.navigate", url=url)
        eventually("the page is loaded", lambda: tab.run(
            "document.URL != 'about:blank' && document.readyState") == "complete", WAIT_S)
        return tab


class Tab:
    def __init__(self, browser: Browser, session: str) -> None:
        self.browser = browser
        self.session = session

    def ask(self, method: str, **parameters: object) -> dict[str, Any]:
        return self.browser.ask(method, self.session, **parameters)

    def run(self, script: str) -> Any:
        """What an expression gives, as JSON has it; a promise is awaited."""
        done = self.ask("Runtime.evaluate", expression=script, returnByValue=True,
                        awaitPromise=True)
        assert "exceptionDetails" not in done, done["exceptionDetails"]
        return done["result"].get("value")

    def until(self, script: str, seconds: float = WAIT_S) -> Any:
        """The same, once it is true."""
        return eventually(script, lambda: self.run(script), seconds)

    def errors(self) -> list[str]:
        """What the console shows in red or yellow, and all exceptions."""
        self.run("0")                           # what was said before has come then
        found = []
        for event in self.browser.events:
            if event.get("sessionId") != self.session:
                continue
            told = event["params"]
            if event["method"] == "Runtime.exceptionThrown":
                found.append(str(told["exceptionDetails"]))
            elif event["method"] == "Log.entryAdded" and told["entry"]["level"] != "verbose":
                found.append(f"{told['entry']['text']} {told['entry'].get('url', '')}")
            elif event["method"] == "Runtime.consoleAPICalled":
                found.append(str(told["args"]))
        return found

    def picture(self, path: Path, *, whole: bool = True) -> None:
        """A PNG of the page, or of what fits the window."""
        data = self.ask("Page.captureScreenshot", captureBeyondViewport=whole)["data"]
        path.write_bytes(base64.b64decode(data))

    def close(self) -> None:
        self.ask("Page.close")


def pipe() -> tuple[int, int]:
    """Its ends, out of the way of what the browser is given."""
    reader, writer = os.pipe()
    ends = tuple(fcntl.fcntl(end, fcntl.F_DUPFD_CLOEXEC, ABOVE) for end in (reader, writer))
    os.close(reader)
    os.close(writer)
    return ends[0], ends[1]

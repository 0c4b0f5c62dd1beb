"""Drives headless Chromium over its debugging pipe.

    with Browser() as browser:
        tab = browser.open("http://127.0.0.1:10001/", width=390, dark=True)
        assert tab.run("document.title") == "Node 1 is the leader"
        assert not tab.errors()

Every wait has a deadline.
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
# The --disable flags also keep Chromium from contacting its vendor's hosts at startup.
FLAGS = [
    "--headless",
    "--disable-gpu",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--disable-quic",
    "--hide-scrollbars",
    "--remote-debugging-pipe",
]
MIN_FD = 10  # lowest descriptor of our pipes; Chromium gets 3 and 4


class Browser:
    def __enter__(self) -> Self:
        self.profile = tempfile.TemporaryDirectory(
            prefix="dengine-browser-", ignore_cleanup_errors=True
        )
        (child_in, ours_out), (ours_in, child_out) = pipe(), pipe()
        self.input, self.output = ours_in, ours_out
        flags = [*FLAGS, f"--user-data-dir={self.profile.name}"]
        if os.geteuid() == 0:
            flags.append("--no-sandbox")  # required when running as root
        null = os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)
        # Chromium has its own allocator, and hangs if the sanitizers' runtime is preloaded.
        env = {name: value for name, value in os.environ.items() if name != "LD_PRELOAD"}
        self.process = os.posix_spawn(
            PROGRAM,
            [PROGRAM, *flags],
            env,
            setpgroup=0,
            file_actions=[
                *((os.POSIX_SPAWN_DUP2, null, stream) for stream in (0, 1, 2)),
                (os.POSIX_SPAWN_DUP2, child_in, 3),
                (os.POSIX_SPAWN_DUP2, child_out, 4),
            ],
        )
        for end in (null, child_in, child_out):
            os.close(end)
        self.buffer = b""
        self.last_id = 0
        self.events: list[dict[str, Any]] = []
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        os.killpg(self.process, signal.SIGKILL)
        os.waitpid(self.process, 0)
        os.close(self.input)
        os.close(self.output)
        self.profile.cleanup()

    def ask(self, method: str, session: str = "", **parameters: object) -> dict[str, Any]:
        """Send a DevTools command and return its result."""
        self.last_id += 1
        message = {"id": self.last_id, "method": method, "params": parameters}
        if session:
            message["sessionId"] = session
        os.write(self.output, json.dumps(message).encode() + b"\0")
        deadline = time.monotonic() + WAIT_S
        while (response := self.receive(deadline)).get("id") != self.last_id:
            self.events.append(response)
        assert "error" not in response, f"{method}: {response['error']}"
        result: dict[str, Any] = response["result"]
        return result

    def receive(self, deadline: float) -> dict[str, Any]:
        while b"\0" not in self.buffer:
            ready, _, _ = select.select([self.input], [], [], max(0, deadline - time.monotonic()))
            assert ready, "the browser did not respond"
            output = os.read(self.input, 1 << 20)
            assert output, "the browser has exited"
            self.buffer += output
        message, _, self.buffer = self.buffer.partition(b"\0")
        received: dict[str, Any] = json.loads(message)
        return received

    def open(
        self,
        url: str,
        *,
        width: int = 1280,
        height: int = 800,
        dark: bool = False,
        still: bool = False,
        script: bool = True,
    ) -> "Tab":
        """Load a page. `still` requests reduced motion, and `script` enables JavaScript."""
        target = self.ask("Target.createTarget", url="about:blank")["targetId"]
        session = self.ask("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
        tab = Tab(self, session)
        for domain in ("Page", "Runtime", "Log", "Network"):
            tab.ask(f"{domain}.enable")
        tab.ask("Emulation.setFocusEmulationEnabled", enabled=True)  # treat it as visible
        tab.ask(
            "Emulation.setDeviceMetricsOverride",
            width=width,
            height=height,
            deviceScaleFactor=1,
            mobile=width < 600,
        )
        tab.ask(
            "Emulation.setEmulatedMedia",
            features=[
                {"name": "prefers-color-scheme", "value": "dark" if dark else "light"},
                {"name": "prefers-reduced-motion", "value": "reduce" if still else "no-preference"},
            ],
        )
        tab.ask("Emulation.setScriptExecutionDisabled", value=not script)
        tab.ask("Page.navigate", url=url)
        eventually(
            "the page is loaded",
            lambda: tab.run("document.URL != 'about:blank' && document.readyState") == "complete",
            WAIT_S,
        )
        return tab


class Tab:
    def __init__(self, browser: Browser, session: str) -> None:
        self.browser = browser
        self.session = session

    def ask(self, method: str, **parameters: object) -> dict[str, Any]:
        return self.browser.ask(method, self.session, **parameters)

    def run(self, script: str) -> Any:
        """Evaluate an expression and return its JSON value, awaiting it if it is a promise."""
        done = self.ask(
            "Runtime.evaluate", expression=script, returnByValue=True, awaitPromise=True
        )
        assert "exceptionDetails" not in done, done["exceptionDetails"]
        return done["result"].get("value")

    def until(self, script: str, seconds: float = WAIT_S) -> Any:
        """Evaluate an expression until it is true, and return its value."""
        return eventually(script, lambda: self.run(script), seconds)

    def errors(self) -> list[str]:
        """Return all console messages and uncaught exceptions of this tab."""
        self.run("0")  # flushes pending events
        found = []
        for event in self.browser.events:
            if event.get("sessionId") != self.session:
                continue
            params = event["params"]
            if event["method"] == "Runtime.exceptionThrown":
                found.append(str(params["exceptionDetails"]))
            elif event["method"] == "Log.entryAdded" and params["entry"]["level"] != "verbose":
                found.append(f"{params['entry']['text']} {params['entry'].get('url', '')}")
            elif event["method"] == "Runtime.consoleAPICalled":
                found.append(str(params["args"]))
        return found

    def picture(self, path: Path, *, whole: bool = True) -> None:
        """Save a PNG of the whole page, or only of the viewport."""
        data = self.ask("Page.captureScreenshot", captureBeyondViewport=whole)["data"]
        path.write_bytes(base64.b64decode(data))

    def close(self) -> None:
        self.ask("Page.close")


def pipe() -> tuple[int, int]:
    """Return a pipe whose descriptors do not collide with those passed to the browser."""
    reader, writer = os.pipe()
    ends = tuple(fcntl.fcntl(end, fcntl.F_DUPFD_CLOEXEC, MIN_FD) for end in (reader, writer))
    os.close(reader)
    os.close(writer)
    return ends[0], ends[1]

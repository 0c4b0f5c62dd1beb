"""Makes each feature of a class the first call of a process, in one situation.

    python -m tests.first_use.program CLASS SITUATION ROOT SHARED URL [FEATURE...]

Each process is a fork of this one, which has used no feature, and ends as any program does. It must
print "ok" and nothing else. This program prints a line for each feature that did not.
"""

import atexit
import datetime
import os
import signal
import sys
import threading
import warnings
from contextlib import contextmanager
from importlib import import_module

from tests.first_use.features import ASYNC, CLASSES, source

KIND, SITUATION, ROOT, SHARED, URL, *CHOSEN = sys.argv[1:]
HANG_S = 40
asyncio = import_module("asyncio") if KIND in ASYNC else None


class Use:
    """One feature on one store or client. The feature `open` opens it too."""

    def __init__(self, feature, kind=KIND):
        self.feature, self.kind, self.db = feature, kind, None
        self.names = {"dengine": import_module("dengine"), "datetime": datetime, "machines": None}
        self.names |= {"shared": SHARED, "url": URL}
        if feature == "machine":
            self.names["Days"] = import_module("tests.first_use.days").Days
        exec(source(kind, feature), self.names)

    def new(self):
        self.names["own"] = f"{ROOT}/{os.urandom(8).hex()}"
        os.mkdir(self.names["own"])
        if self.feature == "machine":
            self.names["machines"] = {"days": self.names["Days"]()}
        return eval(CLASSES[self.kind][0], self.names)

    def open(self):
        """Open a blocking class before the situation begins. An async one needs its event loop."""
        if self.feature != "open" and self.kind not in ASYNC:
            self.db = self.new()
        return self

    def __call__(self):
        key = os.urandom(8).hex()
        if self.kind in ASYNC:
            return asyncio.run(self.run(key))
        if self.db is not None:
            return self.names["use"](self.db, key)
        with self.new() as db:
            return self.names["use"](db, key)

    async def run(self, key):
        async with self.new() as db:
            await self.names["use"](db, key)

    def and_report(self, write=os.write):
        self()
        write(1, b"ok")


class Pause:
    """A finder that stops another thread in its first import, and notes the unprotected ones."""

    def __init__(self):
        self.reached, self.resumed, self.unprotected = threading.Event(), threading.Event(), []

    def find_spec(self, name, path=None, target=None):
        if name == "dengine._core":  # `has_core` looks for it, without importing it
            return
        lock = getattr(sys.modules.get("dengine._later"), "_lock", None)
        if not (lock and lock._is_owned()):
            self.unprotected.append(name)
        self.reached.set()
        self.resumed.wait()


def fork(feature):
    """A thread is importing the feature when the main thread forks, and the child uses it."""
    use, other, pause = Use(feature).open(), Use(feature), Pause()
    sys.meta_path.insert(0, pause)
    thread = threading.Thread(target=lambda: (use.and_report(), pause.reached.set()))
    thread.start()
    pause.reached.wait()
    sys.setswitchinterval(5)  # the thread gets no further unless the fork waits for it
    pause.resumed.set()
    if (child := os.fork()) == 0:
        sys.setswitchinterval(0.005)
        signal.alarm(HANG_S // 2)
        other()
        os._exit(0)
    sys.setswitchinterval(0.005)
    thread.join()
    sys.meta_path.remove(pause)
    assert os.waitpid(child, 0)[1] == 0, "the child hung or failed"
    assert not pause.unprotected, f"imported where a fork does not wait: {pause.unprotected}"


def threads(feature):
    """Two threads use it at once, while a third opens a store in another way."""
    kind = "Store" if KIND == "SharedStore" else "SharedStore"
    uses = Use(feature).open().and_report, Use(feature).open(), Use("open", kind)
    barrier = threading.Barrier(len(uses))
    sys.setswitchinterval(0.0001)
    started = [threading.Thread(target=lambda use=use: (barrier.wait(), use())) for use in uses]
    for thread in started:
        thread.start()
    for thread in started:
        thread.join()


def exit_handler(feature):
    atexit.register(Use(feature).open().and_report)


def late_thread(feature):
    use = Use(feature).open()
    threading.Thread(target=lambda: (threading.main_thread().join(), use.and_report())).start()


class Destructor:
    def __init__(self, use):
        self.use = use

    def __del__(self):
        self.use.and_report()


def destructor(feature):
    global kept
    kept = Destructor(Use(feature).open())


@contextmanager
def mocks():
    mock = import_module("unittest.mock")
    with (
        mock.patch("builtins.open", mock.mock_open(read_data="mocked")),
        mock.patch("time.time", return_value=1.8e9),
        mock.patch("time.time_ns", return_value=1_800_000_000 * 10**9),
    ):
        yield


def patched(feature, patches=mocks):
    """The first use is in a test that patches, and leaves nothing behind for the second."""
    use = Use(feature).open()
    with patches():
        use()
    use.and_report()
    left = [
        f"{module}.{name}"
        for module in [*sys.modules]
        if module.startswith("dengine")
        for name, value in vars(sys.modules[module]).items()
        for each in ([*value] if isinstance(value, (tuple, set, frozenset)) else [value])
        for kind in (each if isinstance(each, type) else type(each),)
        if kind.__module__.startswith(("unittest.mock", "freezegun"))
    ]
    assert not left, f"a fake is left in {left}"


def frozen(feature):
    patched(feature, lambda: sys.modules["freezegun"].freeze_time("2020-01-01", tick=True))


def prepare():
    """Load what the remaining processes need anyway, which makes the test several times faster."""
    use = Use("open")
    exec(f"{'async ' if KIND in ASYNC else ''}def use(db, k): pass", use.names)
    use()
    for thread in threading.enumerate():
        if thread is not threading.current_thread():
            thread.join()


def main():
    warnings.filterwarnings("ignore", "This process .* is multi-threaded")
    if needed := {"patched": "unittest.mock", "frozen": "freezegun"}.get(SITUATION):
        import_module(needed)
    for feature in CHOSEN or CLASSES[KIND][1]:
        output, writer = os.pipe()
        if (child := os.fork()) == 0:
            os.dup2(writer, 1)
            os.dup2(writer, 2)
            signal.alarm(HANG_S)
            return globals()[SITUATION](feature)
        os.close(writer)
        with os.fdopen(output) as pipe:
            said = pipe.read()
        if (status := os.waitpid(child, 0)[1]) or said != "ok":
            print(f"{feature}: status {status}: {said[-1500:]!r}", flush=True)
        if feature == "open":
            prepare()
    return None


if __name__ == "__main__":
    main()

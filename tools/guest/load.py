"""Runs in the guest: writes through the Service until SIGTERM, and then checks what was written."""

import os
import signal
import sys
import threading
import time

import dengine

stopping = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stopping.set())
acknowledged, failed, pause = set(), 0, 0.0
with dengine.Client(sys.argv[1]) as db:
    db.put("load", "", timeout=60)
    print("started", flush=True)
    last = time.monotonic()
    while not stopping.is_set():
        try:
            db.put(key := b"load/" + os.urandom(8).hex().encode(), "value")
        except dengine.errors.Error as error:
            failed += 1
            print(error)
        else:
            acknowledged.add(key)
            pause, last = max(pause, time.monotonic() - last), time.monotonic()
        time.sleep(0.1)
    lost = acknowledged - set(db.keys("load/"))
print(f"{len(acknowledged)} writes, {failed} failed, {len(lost)} lost, at most {pause:.1f} s apart")
sys.exit(bool(lost))

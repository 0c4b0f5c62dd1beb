"""A log with timestamps in seconds since the start, printed and optionally saved to a file."""

import time
from pathlib import Path
from threading import Lock


class Transcript:
    def __init__(self, file: Path | None = None) -> None:
        self.file, self.begin, self.lock = file, time.monotonic(), Lock()
        if file:
            file.write_text("")

    def log(self, text: str) -> None:
        at = time.monotonic() - self.begin
        with self.lock:
            for line in text.rstrip().splitlines():
                entry = f"{at:7.2f} s  {line}"
                print(entry, flush=True)
                if self.file:
                    with self.file.open("a") as file:
                        file.write(entry + "\n")

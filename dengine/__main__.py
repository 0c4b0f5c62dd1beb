"""Entry point of `dengine` and `python -m dengine`. The commands are in `dengine.cli`."""

import atexit
import gc
import io
import sys

import dengine
from dengine._system.stdio import buffer_output, occupy

GC_THRESHOLD = 100_000  # more objects than importing all modules allocates, so startup skips GC


def main() -> None:
    gc.set_threshold(GC_THRESHOLD)
    atexit.register(gc.freeze)  # collecting the modules takes a tenth of a short command's time
    root = dengine.cli.root
    occupy()  # before any long-lived file can take over a closed standard descriptor
    buffer_output()
    if isinstance(sys.stdout, io.TextIOWrapper) and sys.stdout.encoding != "utf-8":
        sys.stdout.reconfigure(errors="backslashreplace")  # such as a pipe on Windows
    root(prog_name="dengine", windows_expand_args=False)  # * and ~ are ordinary in keys and values


if __name__ == "__main__":
    main()

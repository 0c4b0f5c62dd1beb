"""Entry point of `dengine` and `python -m dengine`. The commands are in `dengine.cli`."""

import gc

from dengine._system.stdio import occupy

GC_THRESHOLD = 100_000  # more objects than importing all modules allocates, so startup skips GC


def main() -> None:
    gc.set_threshold(GC_THRESHOLD)
    from dengine.cli import root

    occupy()  # before any long-lived file can take over a closed standard descriptor
    root(prog_name="dengine")


if __name__ == "__main__":
    main()

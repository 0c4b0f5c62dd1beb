"""`dengine` and `python -m dengine`: the command line, which lives in dengine.cli."""

import gc

from dengine._system.stdio import occupy

GARBAGE = 100_000  # new objects until cycles are looked for: more than loading all modules makes


def main() -> None:
    gc.set_threshold(GARBAGE)
    from dengine.cli import root

    occupy()  # before anything is opened that stays open
    root(prog_name="dengine")


if __name__ == "__main__":
    main()

"""`python -m dengine._server.helper DIR` starts the helper of a shared store.

This module must keep its name. A process of the last release runs that command when it restarts
its helper after the package was upgraded.
"""

import gc
import sys

if __name__ == "__main__":
    gc.disable()  # until everything is loaded, which leaves hardly any garbage

    from dengine._server.shared.helper import main

    main(sys.argv[1])

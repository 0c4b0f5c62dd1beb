"""`python -m dengine._server.helper DIR` starts the helper of a shared store.

This module must keep its name. A process of the last release runs that command when it restarts
its helper after the package was upgraded.
"""

import gc
import sys

if __name__ == "__main__":
    # Importing leaves hardly any garbage, so the collector is off until `main` enables it.
    gc.disable()

    from dengine._server.shared.helper import main

    main(sys.argv[1])

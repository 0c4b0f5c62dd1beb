"""The compiled core. It relies on the GIL, which protects all of its state."""

import sys

from dengine.errors import ConfigError

# A free-threaded Python enables the GIL when it loads one of these modules, unless told not to.
if getattr(sys.flags, "gil", None) == 0:
    raise ConfigError("dengine needs the GIL; run Python without PYTHON_GIL=0 and -X gil=0")

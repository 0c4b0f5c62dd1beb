"""Run a typical program with etcd3-py, a client generated from etcd's gateway specification.

python -m tests.etcd.clients.etcd3_py --etcd 1
"""

import subprocess
import sys
from pathlib import Path

from tests.etcd.clients import environment, options
from tests.etcd.clients.front import one_port
from tests.etcd.clients.killer import killed_leaders

PACKAGES = ("etcd3-py==0.1.6",)
PROGRAM = Path(__file__).with_name("ordinary.py")
PROGRAM_S = 300.0


def main() -> int:
    args = options.parser("tests.etcd.clients.etcd3_py", __doc__).parse_args()
    python = environment.interpreter("etcd3_py", *PACKAGES, folder=args.environments)
    with (
        options.store(args) as (store, folder),
        one_port(store, folder) as port,
        killed_leaders(store, args.kill_every),
    ):
        return subprocess.run(
            [python, "-I", PROGRAM, str(port)],
            cwd=folder,
            timeout=PROGRAM_S,
            env=environment.variables(),
        ).returncode


if __name__ == "__main__":
    sys.exit(main())

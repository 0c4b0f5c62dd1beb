"""Command-line options shared by all client runners: which store to use and which faults.

--endpoint http://127.0.0.1:2379    use a running node (repeat for each node)
--nodes 3                           start this many dengine nodes
--etcd 1                            start this many etcd nodes, for comparison
--kill-every 20                     kill -9 and restart the leader at this interval
"""

import argparse
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.campaigns.chaos.ground import obey_signals
from tests.etcd.clients import environment
from tests.etcd.clients.gateways import Dengine
from tests.etcd.clients.store import Etcd, Running, Store


def parser(module: str, description: str | None) -> argparse.ArgumentParser:
    result = argparse.ArgumentParser(
        prog=f"python -m {module}",
        description=description,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    stores = result.add_mutually_exclusive_group(required=True)
    stores.add_argument(
        "--endpoint",
        action="append",
        metavar="URL",
        help="use a running node; repeat for each node",
    )
    stores.add_argument("--nodes", type=int, metavar="N", help="start N dengine nodes")
    stores.add_argument("--etcd", type=int, metavar="N", help="start N etcd nodes")
    result.add_argument(
        "--kill-every",
        type=float,
        default=0.0,
        metavar="SECONDS",
        help="kill -9 the leader at this interval (not with --endpoint)",
    )
    result.add_argument(
        "--environments",
        type=Path,
        default=environment.FOLDER,
        metavar="FOLDER",
        help="directory for the clients' virtual environments",
    )
    return result


def select_store(args: argparse.Namespace, folder: Path) -> Store:
    if args.endpoint:
        return Running(args.endpoint)
    return Dengine(folder, args.nodes) if args.nodes else Etcd(folder, args.etcd)


@contextmanager
def store(args: argparse.Namespace) -> Iterator[tuple[Store, Path]]:
    """Yield the selected store and a temporary directory."""
    obey_signals()
    with tempfile.TemporaryDirectory(prefix="dengine-clients-") as name:
        folder = Path(name)
        with select_store(args, folder) as found:
            if args.kill_every and not found.is_ours:
                raise SystemExit("--kill-every requires --nodes or --etcd")
            yield found, folder

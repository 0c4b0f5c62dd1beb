"""Run two PostgreSQL servers under Patroni, which elects their primary through the store.

    python -m tests.etcd.clients.patroni --etcd 1 --transcript patroni.txt

The steps are: bootstrap, replication, a switchover, kill -9 and restart of the primary, kill -9 of
the store's leader and then of the whole store, and another switchover. After each step both servers
must have every row. They are polled ten times a second and must never both be primary. With
--kill-every, the store's leader is killed periodically instead.
"""

import argparse
import contextlib
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

from tests.etcd.clients import environment, options
from tests.etcd.clients.killer import killed_leaders
from tests.etcd.clients.member import TTL_S, Member
from tests.etcd.clients.store import Store
from tests.etcd.clients.transcript import Transcript
from tests.etcd.clients.witness import PRIMARY, REPLICA, Witness, witness
from tests.support.cluster import eventually

PACKAGES = ("patroni[etcd3]==4.1.5", "psycopg[binary]>=3.2")
BOOT_S, STEP_S = 60.0, 60.0
LOG_CHARACTERS = 4000  # log tail shown per member when a step fails


class Pair:
    """The two members by name, and the number of rows written to them."""

    def __init__(self, members: dict[str, Member], seen: Witness, transcript: Transcript) -> None:
        self.members, self.seen, self.log = members, seen, transcript.log
        self.rows = 0

    @property
    def roles(self) -> tuple[str, str]:
        """Return the names of the primary and of the other member."""
        states = self.seen.states
        first = next(name for name, state in states.items() if state == PRIMARY)
        return first, next(name for name in states if name != first)

    def check(self) -> None:
        """Check that the replica is streaming, receives a new row, and that no row is lost."""
        first, second = self.roles
        primary, replica = self.members[first], self.members[second]
        eventually(f"{second} is the synchronous replica", replica.is_synchronous, STEP_S)
        self.write(first)
        eventually(
            f"{second} has {self.rows} rows",
            lambda: replica.query("SELECT count(*) FROM kept") == str(self.rows),
            STEP_S,
        )
        assert primary.query("SELECT count(*) FROM kept") == str(self.rows), "rows are lost"
        self.log(f"    {first} is primary, {second} is replica, both have all {self.rows} rows")

    def write(self, name: str) -> None:
        added = self.members[name].query("INSERT INTO kept DEFAULT VALUES RETURNING 1")
        assert added == "1", f"{name} rejected an insert"
        self.rows += 1

    def bootstrap(self) -> None:
        self.log("bootstrap")
        first, second = self.members
        self.members[first].start()
        self.seen.wait("a first primary", BOOT_S, **{first: PRIMARY})
        self.members[second].start()
        self.seen.wait("a replica", BOOT_S, **{second: REPLICA})
        self.members[first].query("CREATE TABLE kept (at timestamptz DEFAULT now())")
        self.check()

    def switchover(self) -> None:
        first, second = self.roles
        self.log(f"switchover from {first} to {second}")
        # Patroni refuses while a new primary is still choosing its synchronous replica.
        eventually(
            "the switchover",
            lambda: (
                "Successfully switched over"
                in self.members[first].control(
                    "switchover", "--leader", first, "--candidate", second, "--force"
                )
            ),
            STEP_S,
        )
        self.seen.wait("the switchover", STEP_S, **{first: REPLICA, second: PRIMARY})
        self.check()
        self.log(self.members[first].control("list"))

    def kill_primary(self) -> None:
        first, second = self.roles
        self.log(f"kill -9 of the primary, {first}")
        self.members[first].kill()
        self.seen.wait(f"{second} takes over", TTL_S + STEP_S, **{second: PRIMARY})
        self.write(second)
        self.log(f"restarting {first}")
        self.members[first].start()
        self.seen.wait(f"{first} comes back", STEP_S, **{first: REPLICA})
        self.check()

    def kill_store_leader(self, store: Store) -> None:
        """Kill the store's leader and check that the primary is unaffected for a full TTL.

        A single-node store is restarted immediately.
        """
        leader = store.leader()
        self.log(f"kill -9 of the store's leader, node {leader} of {len(store.urls)}")
        store.kill(leader)
        if len(store.urls) == 1:
            store.start(leader)
        assert self.seen.is_stable_for(TTL_S + 5.0), "a server has changed its state"
        self.check()
        if len(store.urls) > 1:
            self.log(f"restarting node {leader} of the store")
            store.start(leader)

    def kill_store(self, store: Store) -> None:
        """Kill the whole store. The primary must step down until the store is back."""
        first, _ = self.roles
        self.log(f"kill -9 of all {len(store.urls)} nodes of the store")
        for i in store.urls:
            store.kill(i)
        self.seen.wait(f"{first} steps down", STEP_S, **{first: REPLICA})
        self.log("restarting the store")
        store.start(*store.urls)
        self.seen.wait_for("a primary", lambda states: PRIMARY in states.values(), STEP_S)
        self.check()

    def survive_leader_kills(self, every: float) -> None:
        """Check that no server changes state while the store's leaders are being killed."""
        seconds = 3 * every + TTL_S
        self.log(f"killing the store's leader every {every:g} s for {seconds:g} s")
        assert self.seen.is_stable_for(seconds), "a server has changed its state"
        self.check()


@contextlib.contextmanager
def pair(
    store: Store, folder: Path, python: Path, transcript: Transcript, logs: Path | None
) -> Iterator[Pair]:
    folder.chmod(0o711)  # the PostgreSQL user must be able to traverse it
    stores = [f"127.0.0.1:{store.port(i)}" for i in store.urls]
    members = {name: Member(name, folder, stores, python) for name in ("pg1", "pg2")}
    ports = {name: member.port for name, member in members.items()}
    with witness(python, ports, transcript) as seen:
        try:
            yield Pair(members, seen, transcript)
        except BaseException:
            for member in members.values():
                if member.log.exists():
                    text = member.log.read_text(errors="replace")[-LOG_CHARACTERS:]
                    print(f"---- {member.name}\n{text}", file=sys.stderr)
            raise
        finally:
            for member in members.values():
                member.end()
            if logs:
                logs.mkdir(parents=True, exist_ok=True)
                for member in members.values():
                    shutil.copyfile(member.log, logs / f"{member.name}.log")


def main() -> int:
    parser = options.parser("tests.etcd.clients.patroni", __doc__)
    parser.add_argument("--transcript", type=Path, metavar="FILE", help="also log to this file")
    parser.add_argument("--logs", type=Path, metavar="FOLDER", help="copy Patroni's logs here")
    args: argparse.Namespace = parser.parse_args()
    python = environment.interpreter("patroni", *PACKAGES, folder=args.environments)
    transcript = Transcript(args.transcript)
    with options.store(args) as (store, folder):
        with (
            killed_leaders(store, args.kill_every) as killed,
            pair(store, folder, python, transcript, args.logs) as both,
        ):
            both.bootstrap()
            both.switchover()
            both.kill_primary()
            if args.kill_every:
                both.survive_leader_kills(args.kill_every)
            elif store.is_ours:
                both.kill_store_leader(store)
                both.kill_store(store)
            both.switchover()
        seen = both.seen
        transcript.log(
            f"{seen.rounds} polls, {seen.violations} with two primaries; "
            f"{both.rows} rows written, none lost; "
            f"{len(killed)} periodic leader kills"
        )
    return 1 if seen.violations else 0


if __name__ == "__main__":
    sys.exit(main())

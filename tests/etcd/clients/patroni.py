"""Two PostgreSQL servers whose leader Patroni chooses by means of the store.

    python -m tests.etcd.clients.patroni --etcd 1 --transcript patroni.txt

Bootstrap, replication, a switchover, kill -9 of the primary, its return, kill -9 of the store's
leader, then of the whole store, and a switchover again. Every row that was written has to be on
both servers after each step, and at no moment may both be primaries: they are asked ten times a
second. With --kill-every the store loses its leaders all the time instead.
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
BOOT_S, TURN_S = 60.0, 60.0
LOG_CHARACTERS = 4000           # of each member, shown when a step fails


class Pair:
    """Both members, by name, and what has been written to them."""

    def __init__(self, members: dict[str, Member], seen: Witness, transcript: Transcript) -> None:
        self.members, self.seen, self.say = members, seen, transcript.say
        self.rows = 0

    @property
    def roles(self) -> tuple[str, str]:
        """The primary and the other one."""
        states = self.seen.states
        first = next(name for name, state in states.items() if state == PRIMARY)
        return first, next(name for name in states if name != first)

    def check(self) -> None:
        """The replica streams, a new row reaches it, and both have all rows."""
        first, second = self.roles
        primary, replica = self.members[first], self.members[second]
        eventually(f"{second} is the synchronous replica", replica.is_synchronous, TURN_S)
        self.write(first)
        eventually(f"{second} has {self.rows} rows", lambda: replica.query(
            "SELECT count(*) FROM kept") == str(self.rows), TURN_S)
        assert primary.query("SELECT count(*) FROM kept") == str(self.rows), "rows are lost"
        self.say(f"    {first} leads, {second} follows, both have all {self.rows} rows")

    def write(self, name: str) -> None:
        added = self.members[name].query("INSERT INTO kept DEFAULT VALUES RETURNING 1")
        assert added == "1", f"{name} refuses a row"
        self.rows += 1

    def bootstrap(self) -> None:
        self.say("bootstrap")
        first, second = self.members
        self.members[first].start()
        self.seen.wait("a first primary", BOOT_S, **{first: PRIMARY})
        self.members[second].start()
        self.seen.wait("a replica", BOOT_S, **{second: REPLICA})
        self.members[first].query("CREATE TABLE kept (at timestamptz DEFAULT now())")
        self.check()

    def switchover(self) -> None:
        first, second = self.roles
        self.say(f"switchover from {first} to {second}")
        eventually("Patroni agrees", lambda: "Successfully switched over" in self.members[
            first].control("switchover", "--leader", first, "--candidate", second, "--force"),
            TURN_S)         # it refuses while a new primary still chooses its synchronous replica
        self.seen.wait("the switchover", TURN_S, **{first: REPLICA, second: PRIMARY})
        self.check()
        self.say(self.members[first].control("list"))

    def lose_the_primary(self) -> None:
        first, second = self.roles
        self.say(f"kill -9 of the primary, {first}")
        self.members[first].kill()
        self.seen.wait(f"{second} takes over", TTL_S + TURN_S, **{second: PRIMARY})
        self.write(second)
        self.say(f"{first} is started again")
        self.members[first].start()
        self.seen.wait(f"{first} comes back", TURN_S, **{first: REPLICA})
        self.check()

    def lose_the_leader_of(self, store: Store) -> None:
        """The primary may not notice, not even when its lease would have ended. A store of one
        node is started again at once."""
        leader = store.leader()
        self.say(f"kill -9 of the store's leader, node {leader} of {len(store.urls)}")
        store.kill(leader)
        if len(store.urls) == 1:
            store.start(leader)
        assert self.seen.quiet(TTL_S + 5.0), "a server has changed its state"
        self.check()
        if len(store.urls) > 1:
            self.say(f"node {leader} of the store is started again")
            store.start(leader)


    def lose_the_whole(self, store: Store) -> None:
        """Without a store nobody may lead; with it somebody does again."""
        first, _ = self.roles
        self.say(f"kill -9 of all {len(store.urls)} nodes of the store")
        for i in store.urls:
            store.kill(i)
        self.seen.wait(f"{first} steps down", TURN_S, **{first: REPLICA})
        self.say("the store is started again")
        store.start(*store.urls)
        self.seen.wait_for("a primary", lambda states: PRIMARY in states.values(), TURN_S)
        self.check()

    def outlive_leaders(self, every: float) -> None:
        """While the leaders of the store die one after the other."""
        seconds = 3 * every + TTL_S
        self.say(f"{seconds:g} s in which a leader of the store dies every {every:g} s")
        assert self.seen.quiet(seconds), "a server has changed its state"
        self.check()


@contextlib.contextmanager
def pair(store: Store, folder: Path, python: Path, transcript: Transcript,
         logs: Path | None) -> Iterator[Pair]:
    folder.chmod(0o711)                 # the user of PostgreSQL has to pass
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
    parser.add_argument("--transcript", type=Path, metavar="FILE", help="kept there, too")
    parser.add_argument("--logs", type=Path, metavar="FOLDER", help="for the logs of Patroni")
    chosen: argparse.Namespace = parser.parse_args()
    python = environment.interpreter("patroni", *PACKAGES, folder=chosen.environments)
    transcript = Transcript(chosen.transcript)
    with options.store(chosen) as (store, folder):
        with (killed_leaders(store, chosen.kill_every) as killed,
              pair(store, folder, python, transcript, chosen.logs) as both):
            both.bootstrap()
            both.switchover()
            both.lose_the_primary()
            if chosen.kill_every:
                both.outlive_leaders(chosen.kill_every)
            elif store.is_ours:
                both.lose_the_leader_of(store)
                both.lose_the_whole(store)
            both.switchover()
        seen = both.seen
        transcript.say(f"{seen.rounds} times both were asked, {seen.violations} times there were "
                       f"two primaries; {both.rows} rows written, none lost; {len(killed)} more "
                       "leaders of the store killed")
    return 1 if seen.violations else 0


if __name__ == "__main__":
    sys.exit(main())

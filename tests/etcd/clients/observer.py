"""Poll PostgreSQL servers several times a second to see which one acts as the primary.

    python -I observer.py PORT PORT

This runs in Patroni's environment, which has psycopg. On every change it prints a JSON line with
the number of rounds so far, each server's state (primary, replica or down), and whether there were
two primaries at once. It exits when standard input closes.
"""

import json
import select
import sys

import psycopg

EVERY_S = 0.1
PRIMARY, REPLICA, DOWN = "primary", "replica", "down"


class Server:
    def __init__(self, port: str) -> None:
        self.address = (
            f"host=127.0.0.1 port={port} user=postgres dbname=postgres "
            "connect_timeout=2 options='-c statement_timeout=1000'"
        )
        self.connection: psycopg.Connection | None = None

    def state(self) -> str:
        """Return the server's current state, in one round trip if already connected."""
        try:
            if self.connection is None:
                self.connection = psycopg.connect(self.address, autocommit=True)
            row = self.connection.execute("SELECT pg_is_in_recovery()").fetchone()
        except psycopg.Error:
            if self.connection is not None:
                self.connection.close()
            self.connection = None
            return DOWN
        return REPLICA if row and row[0] else PRIMARY


def two_at_once(servers: list[Server], states: list[str]) -> bool:
    """Return whether two servers were primary at the same moment.

    The servers are polled one after another, so the first primary is polled again to confirm.
    """
    found = [server for server, state in zip(servers, states, strict=True) if state == PRIMARY]
    return len(found) > 1 and found[0].state() == PRIMARY


def main(ports: list[str]) -> None:
    servers = [Server(port) for port in ports]
    printed: tuple[list[str], bool] | None = None
    rounds = 0
    while True:
        states = [server.state() for server in servers]
        now = states, two_at_once(servers, states)
        rounds += 1
        stopping = bool(select.select([sys.stdin], [], [], EVERY_S)[0])
        if now != printed or stopping:
            print(json.dumps({"rounds": rounds, "states": now[0], "two": now[1]}), flush=True)
            printed = now
        if stopping:
            return


if __name__ == "__main__":
    main(sys.argv[1:])

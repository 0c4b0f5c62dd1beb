"""A replicated ledger, written as a state machine, with a small HTTP API.

    python examples/ledger.py NODE PORT

NODE is a data directory for a single node, or a configuration file. For a cluster, start three
processes with config/n1.toml, n2.toml and n3.toml. Then, on any of them:

    curl -X POST http://127.0.0.1:PORT/ann/10        deposit 10 for ann
    curl -X POST http://127.0.0.1:PORT/ann/bob/4     transfer 4 from ann to bob
    curl http://127.0.0.1:PORT/bob                   read bob's balance

Every transfer that gets a 200 response is applied exactly once, even if a process crashes.
"""

import asyncio
import json
import sys
from datetime import datetime

import dengine
from dengine.errors import NotProposedError, OutcomeUnknownError, RequestError, UnavailableError


class Ledger(dengine.Machine):
    """Account balances. Commands depend only on their arguments and the ledger's state."""

    def __init__(self) -> None:
        self.accounts: dict[str, int] = {}
        self.last: datetime | None = None

    @dengine.command
    def pay_in(self, account: str, amount: int) -> int:
        if amount <= 0:
            raise dengine.Refused("the amount must be positive")
        self.accounts[account] = self.accounts.get(account, 0) + amount
        self.last = self.now  # the same on all nodes, unlike datetime.now()
        return self.accounts[account]

    @dengine.command
    def transfer(self, source: str, target: str, amount: int) -> int:
        if amount <= 0:
            raise dengine.Refused("the amount must be positive")
        if self.accounts.get(source, 0) < amount:
            raise dengine.Refused("not enough money")
        self.accounts[source] -= amount
        self.accounts[target] = self.accounts.get(target, 0) + amount
        self.last = self.now
        return self.accounts[source]

    @dengine.query
    def balance(self, account: str) -> int:
        return self.accounts.get(account, 0)

    def save(self) -> bytes:
        return json.dumps([self.accounts, self.last and self.last.isoformat()]).encode()

    def load(self, data: bytes) -> None:
        self.accounts, last = json.loads(data)
        self.last = last and datetime.fromisoformat(last)


async def handle(engine: dengine.Engine, method: str, path: str) -> tuple[int, str]:
    ledger, names = engine.machine("ledger"), path.strip("/").split("/")
    try:
        if method == "GET" and len(names) == 1:
            return 200, f"{await ledger.balance(names[0])}\n"
        if method == "POST" and len(names) == 2:
            return 200, f"{await ledger.pay_in(names[0], int(names[1]))}\n"
        if method == "POST" and len(names) == 3:
            return 200, f"{await ledger.transfer(names[0], names[1], int(names[2]))}\n"
        return 404, "GET /ACCOUNT, POST /ACCOUNT/AMOUNT or POST /FROM/TO/AMOUNT\n"
    except dengine.Refused as refused:
        return 409, f"{refused}\n"
    except (RequestError, ValueError) as error:
        return 400, f"{error}\n"
    except NotProposedError:  # nothing was changed
        return 503, "no leader: try again\n"
    except OutcomeUnknownError:  # a retry could apply the command twice
        return 504, "it may or may not have happened\n"
    except UnavailableError:
        return 503, "no leader: try again\n"


async def main(node: str, port: int) -> None:
    async with dengine.Engine.open(node, machines={"ledger": Ledger()}) as engine:
        await engine.wait_leader(30)

        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            """Handle one HTTP request and close the connection."""
            try:
                request = (await reader.readline()).decode("latin-1").split()
                while (await reader.readline()).strip():
                    pass  # skip the headers
                if len(request) == 3:
                    status, text = await handle(engine, request[0], request[1])
                    writer.write(
                        f"HTTP/1.1 {status} -\r\nContent-Length: {len(text)}\r\n"
                        f"Connection: close\r\n\r\n{text}".encode()
                    )
                    await writer.drain()
            except (ConnectionError, ValueError):
                pass  # the client disconnected or sent an overlong line
            finally:
                writer.close()

        server = await asyncio.start_server(serve, "127.0.0.1", port)
        print(f"node {engine.status()['node_id']} serving on http://127.0.0.1:{port}", flush=True)
        async with server:
            await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], int(sys.argv[2])))

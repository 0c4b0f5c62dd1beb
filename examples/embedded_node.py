"""A visit counter in plain asyncio, without a web framework. Each process is a cluster node.

    python examples/embedded_node.py NODE PORT

NODE is a data directory for a single node, or a configuration file. For a cluster, start three
processes with config/n1.toml, n2.toml and n3.toml. Then, on any of them:

    curl http://127.0.0.1:PORT/page              read the count for /page
    curl -X POST http://127.0.0.1:PORT/page      count a visit

Every visit that gets a 200 response is counted exactly once.
"""

import asyncio
import sys

import dengine
from dengine.errors import ConflictError, NotProposedError, OutcomeUnknownError, UnavailableError

LINE_BYTES = 4096


async def add_visit(engine: dengine.Engine, page: str) -> int:
    """Increment the count with compare-and-swap, and return the new value."""
    while True:
        entry = await engine.entry(page)  # the value and its revision, or None
        count = int(entry.value) + 1 if entry else 1
        try:
            await engine.put(page, str(count), if_revision=entry.mod_revision if entry else 0)
            return count
        except ConflictError:
            pass  # lost a race with another writer; retry


async def handle(engine: dengine.Engine, method: str, page: str) -> tuple[int, str]:
    try:
        if method == "POST":
            return 200, f"{await add_visit(engine, page)}\n"
        if method == "GET":
            return 200, f"{int(await engine.get(page, b'0'))}\n"
        return 405, "GET or POST\n"
    except NotProposedError:  # nothing was changed
        return 503, "no leader: try again\n"
    except OutcomeUnknownError:  # a retry could count the visit twice
        return 504, "it may or may not have been counted\n"
    except UnavailableError:
        return 503, "no leader: try again\n"


class Application:
    """A minimal HTTP server that handles one request per connection."""

    def __init__(self, engine: dengine.Engine) -> None:
        self.engine = engine

    async def __call__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            request = (await reader.readline()).decode("latin-1").split()
            while (await reader.readline()).strip():
                pass  # skip the headers
            if len(request) != 3:
                return
            status, text = await handle(self.engine, request[0], request[1])
            writer.write(
                f"HTTP/1.1 {status} -\r\nContent-Length: {len(text)}\r\n"
                f"Connection: close\r\n\r\n{text}".encode()
            )
            await writer.drain()
        except (ConnectionError, ValueError):
            pass  # the client disconnected or exceeded LINE_BYTES
        finally:
            writer.close()


async def main(node: str, port: int) -> None:
    async with dengine.Engine.open(node) as engine:
        await engine.wait_leader(30)
        server = await asyncio.start_server(
            Application(engine), "127.0.0.1", port, limit=LINE_BYTES
        )
        print(f"node {engine.status()['node_id']} serving on http://127.0.0.1:{port}", flush=True)
        async with server:
            await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], int(sys.argv[2])))

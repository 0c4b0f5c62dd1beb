"""A FastAPI application with a cluster node inside it. `make start-shop` runs three instances.

    pip install fastapi uvicorn
    python app.py --config-path n1.toml --port 8001 --health-port 10001

docs/embedding.md explains it.
"""

import argparse
import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Annotated

import uvicorn
from fastapi import Body, FastAPI, HTTPException, Request
from fastapi.responses import JSONResponse
from orders import Orders

import dengine
from dengine import config, errors

Field = Annotated[str, Body(embed=True, max_length=100_000)]  # of a JSON object
STATUSES = {
    errors.OutcomeUnknownError: 504,  # the write may have been applied
    errors.UnavailableError: 503,  # it was not, so the caller may retry
    errors.NoSpaceError: 507,
    errors.RequestError: 400,
}


def create_app(engine: dengine.Engine) -> FastAPI:
    @asynccontextmanager
    async def lifespan(_: FastAPI) -> AsyncIterator[None]:
        yield
        await engine.close()  # a leader first hands over to another instance

    app = FastAPI(lifespan=lifespan)

    @app.post("/kv")
    async def put(key: Field, value: Field) -> dict[str, int]:
        return {"revision": await engine.put(key, value)}

    @app.get("/kv/{key:path}")
    async def get(key: str, local: bool = False) -> dict[str, str]:
        value = engine.get_eventual(key) if local else await engine.get(key)
        if value is None:
            raise HTTPException(404, "no such key")
        return {"value": value.decode()}

    @app.post("/orders")
    async def place_order(item: Field) -> dict[str, int]:
        return {"number": await engine.machine("orders", Orders).place(item)}

    @app.get("/orders")
    async def list_orders() -> list[str]:
        return await engine.machine("orders", Orders).all()

    @app.exception_handler(errors.Error)
    async def on_error(_: Request, error: errors.Error) -> JSONResponse:
        status = next((code for kind, code in STATUSES.items() if isinstance(error, kind)), 500)
        return JSONResponse({"detail": str(error)}, status)

    return app


async def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--config-path", required=True, help="the node's settings")
    parser.add_argument("--port", type=int, required=True, help="for the routes above")
    parser.add_argument("--health-port", type=int, required=True, help="for checks and backups")
    parser.add_argument("--host", default="127.0.0.1", help="the address of both ports")
    options = parser.parse_args()
    engine = dengine.Engine.open(
        config.load(options.config_path),
        machines={"orders": Orders()},
        health_host=options.host,
        health_port=options.health_port,
    )
    settings = uvicorn.Config(create_app(engine), options.host, options.port, access_log=False)
    await engine.start()  # before uvicorn, which ignores Ctrl-C while a new node waits to join
    await uvicorn.Server(settings).serve()


if __name__ == "__main__":
    with suppress(KeyboardInterrupt):
        asyncio.run(main())

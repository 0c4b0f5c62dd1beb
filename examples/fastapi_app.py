"""A FastAPI application whose workers share state. Each worker is a cluster node.

    pip install fastapi uvicorn
    uvicorn fastapi_app:app --reload                    one process, with its data in ./data

    dengine init --yes                                  three workers on this machine
    NODES=n1.toml,n2.toml,n3.toml uvicorn fastapi_app:app --workers 3

    dengine init --for local --hosts a,b,c              one process on each of three machines
    NODES=n2.toml uvicorn fastapi_app:app

The number of processes must equal the number of nodes. Then:

    curl -X POST http://127.0.0.1:8000/visits/home      count a visit
    curl http://127.0.0.1:8000/visits/home              read the count
"""
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from fastapi import FastAPI, Request
from fastapi.responses import JSONResponse

import dengine
from dengine.errors import LockedError, OutcomeUnknownError, UnavailableError


async def claim_node(nodes: list[str]) -> dengine.Engine:
    """Start the first node whose data directory is not locked by another worker."""
    for seconds in (0, 5):                      # the second pass waits for exiting workers
        for node in nodes:
            engine = dengine.Engine.open(node, lock_timeout=seconds)
            with suppress(LockedError):
                await engine.start()
                return engine
    raise RuntimeError(f"all of {nodes} are in use; list one node per worker in $NODES")


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    app.state.engine = await claim_node(os.environ.get("NODES", "./data").split(","))
    try:
        yield
    finally:
        await app.state.engine.close()


app = FastAPI(lifespan=lifespan)


@app.post("/visits/{page}")
async def visit(page: str) -> int:              # must be async: the engine needs a loop
    return await app.state.engine.add(f"visits/{page}")


@app.get("/visits/{page}")
async def visits(page: str) -> int:
    return int(await app.state.engine.get(f"visits/{page}", b"0"))


@app.exception_handler(UnavailableError)
async def unavailable(request: Request, error: UnavailableError) -> JSONResponse:
    """Return 504 if the write may have been applied, else 503."""
    status = 504 if isinstance(error, OutcomeUnknownError) else 503
    return JSONResponse({"detail": str(error)}, status)

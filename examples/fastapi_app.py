"""A FastAPI application whose processes share their state: each of them is a node.

    pip install fastapi uvicorn
    uvicorn fastapi_app:app --reload                    one process, with its data in ./data

    dengine init --yes                                  three workers on this machine
    NODES=n1.toml,n2.toml,n3.toml uvicorn fastapi_app:app --workers 3

    NODES=n2.toml uvicorn fastapi_app:app               one process on each of three machines

There have to be as many processes as nodes. Then:

    curl -X POST http://127.0.0.1:8000/visits/home      one visit more
    curl http://127.0.0.1:8000/visits/home              how many there were
"""
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from fastapi import FastAPI, Request
from fastapi.responses import JSONResponse

import dengine
from dengine.errors import LockedError, OutcomeUnknownError, UnavailableError


async def free_node(nodes: list[str]) -> dengine.Engine:
    """The workers of a server are all alike, so each starts the first node that no other has."""
    for seconds in (0, 5):                      # the second round waits for a worker that ends
        for node in nodes:
            engine = dengine.Engine.open(node, lock_timeout=seconds)
            with suppress(LockedError):
                await engine.start()
                return engine
    raise RuntimeError(f"other processes have all of {nodes}: name a node for each in $NODES")


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    app.state.engine = await free_node(os.environ.get("NODES", "./data").split(","))
    try:
        yield
    finally:
        await app.state.engine.close()


app = FastAPI(lifespan=lifespan)


@app.post("/visits/{page}")
async def visit(page: str) -> int:              # async: a plain def has no loop for the engine
    return await app.state.engine.add(f"visits/{page}")


@app.get("/visits/{page}")
async def visits(page: str) -> int:
    return int(await app.state.engine.get(f"visits/{page}", b"0"))


@app.exception_handler(UnavailableError)
async def unavailable(request: Request, error: UnavailableError) -> JSONResponse:
    """503: nothing was changed. 504: the visit may have been counted."""
    status = 504 if isinstance(error, OutcomeUnknownError) else 503
    return JSONResponse({"detail": str(error)}, status)

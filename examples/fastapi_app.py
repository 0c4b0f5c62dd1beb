"""A FastAPI application whose workers share one node: a store in ./data, or a cluster member.

pip install fastapi uvicorn
uvicorn fastapi_app:app --workers 4                 one machine; also with --reload

dengine init --for local --hosts a,b,c              three machines
STORE=n2.toml uvicorn fastapi_app:app --workers 4   on machine b

curl -X POST http://127.0.0.1:8000/visits/home      count a visit
curl http://127.0.0.1:8000/visits/home              read the count
"""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI, Request
from fastapi.responses import JSONResponse

import dengine
from dengine.errors import OutcomeUnknownError, UnavailableError


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with dengine.connect_async(os.environ.get("STORE", "./data")) as store:
        app.state.store = store
        yield


app = FastAPI(lifespan=lifespan)


@app.post("/visits/{page}")
async def visit(page: str) -> int:  # must be async: the store needs a loop
    return await app.state.store.add(f"visits/{page}")


@app.get("/visits/{page}")
async def visits(page: str) -> int:
    return int(await app.state.store.get(f"visits/{page}", b"0"))


@app.exception_handler(UnavailableError)
async def unavailable(request: Request, error: UnavailableError) -> JSONResponse:
    """Return 504 if the write may have been applied, else 503."""
    status = 504 if isinstance(error, OutcomeUnknownError) else 503
    return JSONResponse({"detail": str(error)}, status)
